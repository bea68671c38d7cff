#!/bin/bash
# preload.sh ROOT [ARCHIVE...]: unpacks archives of container images into the store of the containerd in ROOT, so that no node
# has to. ARCHIVE.layer may name a layer that is not needed once it is unpacked.
set -euo pipefail
root=$1
shift
[ $# != 0 ] || exit 0
if [ $$ != 1 ]; then
    # containerd gets no network, and ends with this script.
    exec unshare --mount --net --pid --fork --kill-child bash "$0" "$root" "$@"
fi
mount -t proc proc "$root/proc"
mount -t tmpfs tmpfs "$root/run"
printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n' > "$root/run/containerd.toml"
chroot "$root" containerd --config /run/containerd.toml --log-level error &
daemon=$!
ctr() { chroot "$root" ctr --namespace k8s.io "$@"; }
until [ -S "$root/run/containerd/containerd.sock" ]; do
    kill -0 $daemon
    sleep 0.2
done
for archive in "$@"; do
    ctr images import - < "$archive" || { echo "$archive is no OCI or Docker archive for amd64" >&2; exit 1; }
    [ ! -e "$archive.layer" ] || ctr content rm "$(cat "$archive.layer")"
done
ctr images tag --force "$(ctr images list --quiet | grep -m1 '^localhost/kubernetes/kube-proxy:v')" localhost/kubernetes/kube-proxy:node
# kubelet removes unused images when the disk fills, and these could not be pulled again.
for image in $(ctr images list --quiet); do
    ctr images label "$image" io.cri-containerd.pinned=pinned io.cri-containerd.image=managed
done
kill $daemon
wait $daemon
