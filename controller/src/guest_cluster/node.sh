#!/bin/bash
# Makes this machine a node of its cluster. systemd runs it at every boot, and again after a failure.
# The leader reads the lines that start with "berth-node:" from the serial console. The last two tell it that kubeadm has ended, so
# their words must stay (`NodeConsole::has_kubeadm_ended`).
set -euo pipefail
export PATH=$PATH:/opt/bin
OWN=/etc/berth/node IMAGE=/etc/berth/image DONE=/var/lib/berth-node
# shellcheck source=/dev/null
. $OWN/settings

# The console is opened for each line, because the login prompt hangs it up.
show() {
    while IFS= read -r line; do
        echo "$line"
        echo "$line" >> /dev/ttyS0 || true
    done
}
say() { echo "berth-node: $*" | show; }
run() { "$@" 2>&1 | show; }
# For what no further attempt can change. The service is not restarted after this status.
give_up() {
    say "failed: $*"
    exit 78
}

# Runs for each connection to BACKUP_PORT. Only the backup with the checksum is taken, whoever sends it.
if [ "${1:-}" = receive ]; then
    file=$(mktemp $DONE/arriving.XXXXXX)
    trap 'rm -f "$file"' EXIT
    head --bytes "$BACKUP_BYTES" > "$file"
    [ "$(sha256sum < "$file")" = "$BACKUP_SHA256  -" ] && sync "$file" && mv "$file" $DONE/backup && echo received
    exit
fi

check_image() {
    local program minor
    for program in kubeadm kubelet containerd; do
        command -v $program > /dev/null || give_up "the image has no $program"
    done
    VERSION=$(kubeadm version --output short) || give_up "the kubeadm of the image does not run"
    IFS=. read -r _ minor _ <<< "$VERSION"
    [ "$minor" -ge 31 ] || give_up "the image has Kubernetes $VERSION, but a node needs 1.31 or later"
    if [ "$ROLE" != worker ] && [ -n "$CLUSTER_MINOR" ] && ((minor < CLUSTER_MINOR || minor > CLUSTER_MINOR + 1)); then
        give_up "the image has Kubernetes $VERSION, but a cluster with 1.$CLUSTER_MINOR can only keep that or go to 1.$((CLUSTER_MINOR + 1))"
    fi
}

# The container image of a program, by this node's kubeadm.
image_of() { grep -o "[^ ]*/$1:[^ ]*" <<< "$IMAGES"; }

# in_container IMAGE PROGRAM ARGUMENT...: with this node's /var/lib.
in_container() {
    ctr --namespace k8s.io images list --quiet | grep -xF "$1" > /dev/null || kubeadm config images pull --config $OWN/init.yaml >&2
    ctr --namespace k8s.io run --rm --cgroup '' --cpu-shares 0 --mount type=bind,src=/var/lib,dst=/var/lib,options=rbind "$1" "berth-$$-$RANDOM" "${@:2}"
}

# A program that refuses its flags would be found only when its node is a member of etcd. With --help, it only parses them.
check_flags() {
    local file program flags output
    for file in "$OWN"/flags/*; do
        [ -e "$file" ] || continue
        program=${file##*/}
        mapfile -t flags < "$file"
        if [ "$program" = kubelet ]; then
            output=$(kubelet "${flags[@]}" --help 2>&1) && continue
        else
            output=$(in_container "$(image_of "$program")" "$program" "${flags[@]}" --help 2>&1) && continue
        fi
        output=$(grep -m 1 -oE '(unknown flag|flag provided but not defined|invalid argument "|invalid (boolean )?value ").*' <<< "$output") ||
            continue
        give_up "$program refuses its flags: $output"
    done
}

# Members that etcd 3.5 has promoted before 3.5.20 become learners again in 3.6, and the cluster loses its majority.
check_etcd() {
    [ "$HAS_FALSE_LEARNERS" = true ] || return 0
    [[ ! $(image_of etcd) =~ :v?3\.([6-9]|[1-9][0-9])\. ]] ||
        give_up "the image has etcd 3.6 or later, but the cluster needs one with 3.5.20 or a later 3.5 first, or a restore"
}

# kubeadm only says that it has waited in vain.
show_crashes() {
    local folder
    for folder in /var/log/pods/kube-system_{etcd,kube-apiserver,kube-controller-manager,kube-scheduler}-*/*; do
        # Each start has a log of its own, with its number.
        [ -z "$(find "$folder" -name '[1-9]*.log' 2> /dev/null)" ] || echo "${folder##*/} has ended: $(tail -qn 1 "$folder"/*.log | tail -n 1 | cut -d ' ' -f 4-)"
    done | show
}

# An emulator pays dearly for each switch between processes, and the short timers of Go's programs cause thousands in a second: a
# control plane that does nothing then fills its CPU. Later processes inherit the slack of their timers.
switch_processes_less_often() {
    local thread
    # With one CPU, all pods together have the weight 39 and the services 100: kubeadm's polling would starve what it waits for.
    systemctl set-property --runtime system.slice CPUWeight=20 || true
    # A locked-down kernel refuses the first two, and a thread may have ended.
    echo NO_WAKEUP_PREEMPTION > /sys/kernel/debug/sched/features || true
    echo 30000000 > /sys/kernel/debug/sched/base_slice_ns || true
    for thread in /proc/[0-9]*/task/*; do
        echo 20000000 > "/proc/${thread##*/}/timerslack_ns" || true
    done
}

prepare_network() {
    modprobe --all overlay br_netfilter nf_conntrack || true
    sysctl --quiet --write net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
    [ -n "$POD_PREFIX" ] || return 0
    # Berth routes the addresses of pods only between nodes. Everything else must see the address of the node.
    if command -v nft > /dev/null; then
        nft "table ip berth; flush table ip berth; table ip berth { chain pods { type nat hook postrouting priority 110;
            ip saddr $POD_PREFIX ip daddr != $POD_SUBNET masquerade; }; }"
    else
        local rule=(POSTROUTING --wait --table nat --source "$POD_PREFIX" ! --destination "$POD_SUBNET" --jump MASQUERADE)
        iptables --check "${rule[@]}" 2> /dev/null || iptables --append "${rule[@]}"
    fi
}

api_answers() { timeout 10 bash -c ": <> /dev/tcp/$API_ADDRESS/$API_PORT" 2> /dev/null; }

wait_for_api() {
    say "waiting for the API server at $API_ADDRESS"
    until api_answers; do sleep 5; done
}

# Whether an interrupted attempt has made this node a member of etcd, which may vote and may have the only copy of the data.
has_etcd() { [ -e /etc/kubernetes/manifests/etcd.yaml ] || [ -e /var/lib/etcd/member ]; }

# Runs kubeadm again over what exists (invariant: No member is reset). If that never succeeds, the leader replaces the node.
resume() {
    if [ -e $DONE/founding ]; then
        say "kubeadm init, resumed"
        run kubeadm init --config $OWN/init.yaml --skip-phases preflight,addon --skip-token-print
        touch $DONE/founded
        return
    fi
    say "kubeadm join, resumed"
    # The checks take this node's own files, Node and stopped member for those of another.
    local skipped=preflight,check-etcd
    [ ! -s /etc/kubernetes/kubelet.conf ] || skipped+=,kubelet-start
    run kubeadm join --config $OWN/join.yaml --skip-phases $skipped
}

# Removes what an interrupted attempt has left, and puts the cluster's keys in place.
begin() {
    [ ! -e $DONE/begun ] || run kubeadm reset --force
    rm -f $DONE/founding
    touch $DONE/begun
    mkdir -p $OWN/patches /etc/kubernetes
    [ "$ROLE" != worker ] || return 0
    cp -R $OWN/pki /etc/kubernetes/
    chmod 644 /etc/kubernetes/pki/ca.crt
    (
        umask 077
        # Without a version, kubeadm asks the internet for the newest.
        { cat $OWN/init.yaml.start; echo "kubernetesVersion: $VERSION"; cat $IMAGE/kubeadm.yaml 2> /dev/null || true; } > $OWN/init.yaml
    )
    IMAGES=$(kubeadm config images list --config $OWN/init.yaml | xargs)
    # The leader takes the images of CoreDNS and kube-proxy from it.
    echo "{\"metadata\": {\"annotations\": {\"berth.dev/images\": \"$IMAGES\"}}}" > $OWN/patches/kube-apiserver9+merge.json
}

# Makes the backup the data of a new etcd that has only this member.
restore_etcd() {
    local address restore=(etcdutl)
    if [ ! -e $DONE/backup ]; then
        command -v systemd-socket-activate > /dev/null || give_up "the image has no systemd-socket-activate"
        systemd-socket-activate --listen "0.0.0.0:$BACKUP_PORT" --accept --inetd bash $OWN/node.sh receive &
        say "waiting for the backup of etcd"
        until [ -e $DONE/backup ]; do
            kill -0 $!
            sleep 1
        done
        kill $!
    fi
    say "restoring etcd"
    command -v etcdutl > /dev/null || restore=(in_container "$(image_of etcd)" etcdutl)
    address=$(ip -4 route get "$API_ADDRESS" | grep -oP 'src \K\S+')
    rm -rf $DONE/restored
    # Clients know higher revisions than the backup has. With these options, they all list again instead of missing changes.
    run "${restore[@]}" snapshot restore $DONE/backup --data-dir $DONE/restored --bump-revision 1000000000 --mark-compacted \
        --name "$NODE_NAME" --initial-cluster "$NODE_NAME=https://$address:2380" --initial-cluster-token "$NODE_NAME" \
        --initial-advertise-peer-urls "https://$address:2380"
    install -d -m 700 /var/lib/etcd
    touch $DONE/founding
    sync
    mv $DONE/restored/member /var/lib/etcd/
    rm $DONE/backup
}

is_admitted() { [[ $(kubeadm token list --kubeconfig /etc/kubernetes/admin.conf 2> /dev/null) = *"$TOKEN_ID."* ]]; }

become_node() {
    begin
    check_flags
    if [ -n "$BACKUP_SHA256" ]; then
        restore_etcd
        resume
        return
    fi
    [ "$ROLE" = worker ] || check_etcd
    # A founder that has lost its disk must not found a second cluster. The deadline also holds while the API server is down.
    if [ "$ROLE" = founder ] && [ "$(date +%s)" -lt "$FOUND_UNTIL" ] && ! api_answers; then
        say "kubeadm init"
        touch $DONE/founding
        sync
        run kubeadm init --config $OWN/init.yaml --skip-phases addon --skip-token-print
        touch $DONE/founded
        return
    fi
    wait_for_api
    if [ "$ROLE" != worker ]; then
        say "waiting for its turn to join the control plane"
        run kubeadm init phase kubeconfig admin --config $OWN/init.yaml
        until is_admitted; do sleep 5; done
        # `kubeadm join` runs the version that the cluster has stored, and this node has only that of its image.
        run kubeadm init phase upload-config kubeadm --config $OWN/init.yaml
    fi
    say "kubeadm join"
    run kubeadm join --config $OWN/join.yaml
}

install_addons() {
    say "installing CoreDNS and kube-proxy"
    if [ -e $IMAGE/install-addons ]; then
        run bash $IMAGE/install-addons $OWN/init.yaml
    else
        run kubeadm init phase addon all --config $OWN/init.yaml
    fi
}

mkdir -p $DONE
trap '[ $? = 0 ] || show_crashes' EXIT
[ "$IS_SLOW" = false ] || switch_processes_less_often 2> /dev/null
[ -e $DONE/joined ] || check_image
run prepare_network
if [ ! -e $DONE/joined ] && [ ! -e $DONE/founded ]; then
    systemctl --quiet enable kubelet containerd
    if [ -e $DONE/begun ] && has_etcd; then resume; else become_node; fi
fi
if [ -e $DONE/founded ] && [ ! -e $DONE/joined ] && [ -z "$BACKUP_SHA256" ]; then
    # The leader relies on the marker as soon as it reads the next line.
    sync
    install_addons
fi
touch $DONE/joined
sync
say "waiting for the kubelet to be ready"
