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

# An emulator pays dearly for each switch between processes, and the short timers of Go's programs cause thousands in a second: a
# control plane that does nothing then fills its CPU. Later processes inherit the slack of their timers.
switch_processes_less_often() {
    local thread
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
}

is_admitted() { [[ $(kubeadm token list --kubeconfig /etc/kubernetes/admin.conf 2> /dev/null) = *"$TOKEN_ID."* ]]; }

become_node() {
    begin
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
[ "$IS_SLOW" = false ] || switch_processes_less_often 2> /dev/null
[ -e $DONE/joined ] || check_image
run prepare_network
if [ ! -e $DONE/joined ] && [ ! -e $DONE/founded ]; then
    systemctl --quiet enable kubelet containerd
    if [ -e $DONE/begun ] && has_etcd; then resume; else become_node; fi
fi
if [ -e $DONE/founded ] && [ ! -e $DONE/joined ]; then
    # The leader relies on the marker as soon as it reads the next line.
    sync
    install_addons
fi
touch $DONE/joined
sync
say "waiting for the kubelet to be ready"
