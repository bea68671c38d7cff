#!/bin/bash
# machine.sh DIR ADDRESS...: stands in for a node, as the first process of namespaces of its own. DIR/root has the files of its
# user data and its image. kubeadm and the control plane are real; this script starts the static pods, as plain processes.
set -euo pipefail
dir=$1
shift
mount -t proc proc /proc
# A slow node would tune the scheduler of the real machine.
mount -t tmpfs tmpfs /sys/kernel
mkdir "$dir"/{etc,work,lib,dev,bin}
mount -t overlay overlay -o "lowerdir=/etc,upperdir=$dir/etc,workdir=$dir/work" /etc
mount --bind "$dir/lib" /var/lib
cp -a /dev/{null,urandom} "$dir/dev/"
ln -s "$dir/console" "$dir/dev/ttyS0"
mount --bind "$dir/dev" /dev
cp -R "$dir/root/." /

echo ready
read -r _ # until it has its link
ip link set lo up
for address in "$@"; do ip address add "$address/24" dev eth0; done
ip link set eth0 up
ip route add default via 192.0.2.1

for program in containerd kubelet modprobe sysctl systemctl; do ln -s /bin/true "$dir/bin/$program"; done
cat > "$dir/bin/kubeadm" <<WRAPPER
#!/bin/bash
# Without the phases that need a kubelet.
case "\$1 \$2" in
    "init --config") set -- "\$@" --skip-phases preflight,wait-control-plane,upload-config/kubelet,mark-control-plane,kubelet-finalize
        $(command -v kubeadm) "\$@" || exit
        # It stores the configuration, and then waits for the Node in vain.
        timeout 3 $(command -v kubeadm) init phase upload-config kubelet --config "\$3"
        exit 0 ;;
    "join --config") set -- "\$@" --skip-phases preflight,kubelet-wait-bootstrap,control-plane-join/mark-control-plane,wait-control-plane ;;
esac
exec $(command -v kubeadm) "\$@"
WRAPPER
chmod +x "$dir/bin/kubeadm"
export PATH=$dir/bin:$PATH HOME=$dir

static_pod() {
    local manifest=/etc/kubernetes/manifests/$1.yaml name=$1
    shift
    until [ -s "$manifest" ] && [ -s /etc/kubernetes/manifests/etcd.yaml ]; do sleep 0.2; done
    # shellcheck disable=SC2046 # one word on each line
    until $(awk '/command:/ { on = 1; next } on && /^    - / { print $2; next } { on = 0 }' "$manifest") "$@"; do sleep 1; done > "$dir/$name.log" 2>&1
}
set -f
static_pod etcd &
static_pod kube-apiserver &
# No kubelet reports.
static_pod kube-controller-manager --controllers=-node-lifecycle-controller &
bash /etc/berth/node/node.sh > /dev/null 2>> "$dir/console" || echo "berth-node: failed: node.sh has ended with $?" >> "$dir/console"
wait
