# shellcheck shell=bash
# What both scripts share. They set PATIENCE, the seconds for which they wait for nodes, and have the argument DIR.
mkdir -p "${1:?name a directory for the lab}"
dir=$(realpath "$1") here=$(dirname "$(realpath "$0")")
: "${NODE_DISK:?name the disk of the image kube-node}" "${TINY_DISK:?name the disk of the image tiny}"
export KUBECONFIG=$dir/prod.kubeconfig KUBECACHEDIR=$dir/kubectl
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY all_proxy ALL_PROXY

lab() { berth-lab --state-dir "$dir/lab" "$@"; }
fail() {
    echo "failed: $*" >&2
    exit 1
}
# eventually COMMAND...: asks seldom, because each answer takes CPU time from the control plane.
eventually() {
    local end=$((SECONDS + PATIENCE))
    until "$@" > "$dir/last" 2>&1; do
        [ $SECONDS -lt $end ] || fail "$*: $(cat "$dir/last")"
        sleep 5
    done
}
apply() { kubectl apply --server-side --validate=false --filename "$@"; }
# nodes POOL FIELD: that field of each node in the pool.
nodes() {
    berth kube show prod -o json |
        python3 -c 'import json, sys; [print(n[sys.argv[2]]) for n in json.load(sys.stdin)["status"]["nodes"] if n["pool"] == sys.argv[1]]' "$@"
}
wait_until_ready() { berth kube wait prod --wait-timeout ${PATIENCE}s; }
has_nodes() { [ "$(kubectl get nodes --no-headers | awk '{ print $2 }' | xargs)" = "$*" ]; }
pod_field() { kubectl get pods --selector "app=$1" --output "jsonpath={.items[*].$2}"; }
has_answers() { [ "$(kubectl logs client | grep -c "^hello from $1")" -ge "$2" ]; }

# up OPTION...: starts a lab with a pool of outside addresses. Its guests reach nothing beyond the lab's own subnet.
up() {
    local subnet host
    lab down
    lab up --binaries "$(dirname "$(command -v berth-lab)")" --hugepages 0 "$@" | grep '^export BERTH_CONFIG' > "$dir/environment"
    # shellcheck source=/dev/null
    . "$dir/environment"
    subnet=$(lab exec h1 ip -4 -oneline address show dev eth0 | awk '{ sub(/\.[0-9]*\/.*/, "", $4); print $4; exit }')
    berth address pool create outside --range "$subnet.230-$subnet.239"
    for host in $(hosts); do
        lab exec "$host" nft "table inet soak { chain leaving { type filter hook postrouting priority 0;
            oifname eth0 ip daddr != $subnet.0/24 drop; oifname eth0 ip6 daddr 2000::/3 drop; }; }"
    done
}

hosts() { lab status | awk '$1 ~ /^h[0-9]+$/ { print $1 }'; }

run_steps() {
    local step began
    [ -n "${RESUME:-}" ] && [ -e "$dir/passed" ] || rm -f "$dir"/{passed,victim,environment} "$KUBECONFIG"
    # shellcheck source=/dev/null
    [ ! -e "$dir/environment" ] || . "$dir/environment"
    trap 'echo "The lab still runs. Go on with --resume, or end it: berth-lab --state-dir $dir/lab down" >&2' EXIT
    for step in "$@"; do
        ! grep -qs "^$step " "$dir/passed" || continue
        echo "--> ${step//_/ }"
        began=$SECONDS
        $step
        echo "$step $((SECONDS - began)) s" >> "$dir/passed"
    done
    trap - EXIT
    lab down
    cat "$dir/passed"
    rm "$dir/passed"
}
