#!/bin/bash
# Makes the `kube-node` disk, as $LIB/debian.sh tells, with what makes it a Kubernetes node.
#   CONDA  the recipe's conda packages, installed      CONTAINER_IMAGES  a folder with further archives of container images
set -euo pipefail
shopt -s nullglob
. "$LIB/debian.sh"

REPOSITORY=localhost/kubernetes

# pack ROOT NAME:TAG ENTRYPOINT SOURCE=TARGET...: a container image of these programs and their libraries, in $WORK/images.
pack() {
    local root=$1 name=$2 entrypoint=$3 tree=$WORK/tree pair source library applet
    shift 3
    rm -rf "$tree"
    mkdir -p "$tree"/{etc,bin} "$WORK/images"
    mkdir -m 1777 "$tree/tmp"
    # conda-forge's programs need no library, but the loader: they are position-independent.
    install -D "$root/usr/lib/x86_64-linux-gnu/ld-linux-x86-64.so.2" "$tree/lib64/ld-linux-x86-64.so.2"
    for pair in "$@"; do
        source=${pair%=*}
        install -D "$source" "$tree${pair##*=}"
        [[ $source = "$root"/* ]] || continue
        for library in $(chroot "$root" ldd "${source#"$root"}" 2>/dev/null | awk '$2 == "=>" { print $3 }'); do
            chroot "$root" cat "$library" | install -D /dev/stdin "$tree$library"
        done
    done
    if [ -e "$tree/bin/busybox" ]; then
        for applet in $("$tree/bin/busybox" --list); do [ -e "$tree/bin/$applet" ] || ln -s busybox "$tree/bin/$applet"; done
    fi
    local archive=$WORK/images/${name%:*}.tar
    python3 "$RECIPE/oci.py" "$tree" "$REPOSITORY/$name" "$entrypoint" "$archive" > "$archive.layer"
}

add_kubernetes() {
    local root=$1 bin=/usr/local/bin version etcd pause program
    version=$("$CONDA/bin/kubeadm" version --output short)
    etcd=$(chroot "$root" etcd --version | awk '/^etcd Version/ { print $3 }')-0
    pause=$("$CONDA/bin/kubeadm" config images list --kubernetes-version "$version" | grep -o 'pause:.*')
    install "$CONDA"/bin/{kubeadm,kubelet,kubectl} "$root$bin/"
    mkdir -p "$root/etc/kubernetes/manifests" "$root/opt/cni"
    cp -a "$root/usr/lib/cni" "$root/opt/cni/bin"

    for program in kube-apiserver kube-controller-manager kube-scheduler; do
        pack "$root" "$program:$version" "$bin/$program" "$CONDA/bin/$program=$bin/$program"
    done
    # Without the names of protocols, nft lists numbers. kube-proxy then takes its own entries for stale ones, and deletes them.
    pack "$root" "kube-proxy:$version" $bin/kube-proxy "$CONDA/bin/kube-proxy=$bin/kube-proxy" "$root/usr/sbin/nft=/usr/sbin/nft" \
        "$root/etc/protocols=/etc/protocols"
    pack "$root" "etcd:$etcd" $bin/etcd "$root/usr/bin/etcd=$bin/etcd"
    pack "$root" coredns:node /coredns "$CONDA/bin/coredns=/coredns"
    pack "$root" "$pause" '/pause -P' "$root/usr/bin/catatonit=/pause"
    pack "$root" busybox:node /bin/sh "$root/usr/bin/busybox=/bin/busybox"
    bash "$RECIPE/preload.sh" "$root" "$WORK"/images/*.tar "$CONTAINER_IMAGES"/* >&2
    sed -i "s/pause:VERSION/$pause/" "$root/etc/containerd/config.toml"

    cat > "$root/etc/berth/image/kubeadm.yaml" <<CONFIG
imageRepository: $REPOSITORY
dns: {imageTag: node}
etcd: {local: {imageTag: $etcd}}
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: nftables
CONFIG
}

settle() {
    local root=$1
    add_kubernetes "$root"
    cat > "$root/etc/apt/sources.list" <<LIST
deb http://deb.debian.org/debian $RELEASE main
deb http://deb.debian.org/debian-security $RELEASE-security main
LIST
    echo localhost > "$root/etc/hostname"
    rm -f "$root"/etc/ssh/ssh_host_*
    ln -sf /run/systemd/resolve/stub-resolv.conf "$root/etc/resolv.conf"
    chroot "$root" systemctl --quiet enable systemd-networkd systemd-resolved containerd kubelet
    # Debian's etcd would take the ports of the static pod. A node is updated by replacing it.
    chroot "$root" systemctl --quiet mask etcd apt-daily.timer apt-daily-upgrade.timer
    rm -rf "$root/var/lib/etcd"
}

debian_disk debian-root 'console=tty0 console=ttyS0,115200 quiet no_timer_check' "$@"
