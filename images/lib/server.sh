# shellcheck shell=bash
# An installed Debian server with systemd and the packages that Berth's packages depend on, as a disk.
# Sourced by build.sh; expects `set -euo pipefail`.
. "$LIB/debian.sh"

settle() {
    local root=$1
    echo server > "$root/etc/hostname"
    echo 'LABEL=server-root / ext4 defaults 0 1' > "$root/etc/fstab"
    mkdir -p "$root/given"
    cat > "$root/etc/systemd/system/run-given.service" <<'UNIT'
[Unit]
Description=Run the program in the shared directory
Wants=network-online.target
After=network-online.target libvirtd.service

[Service]
Type=oneshot
ExecStart=/usr/local/sbin/run-given
# A service with a terminal would be ended by the end of the terminal's login.
StandardInput=null
StandardOutput=file:/dev/ttyS1
StandardError=inherit

[Install]
WantedBy=multi-user.target
UNIT
    cat > "$root/usr/local/sbin/run-given" <<'SCRIPT'
#!/bin/sh
export HOME=/root
mount -t 9p -o trans=virtio,version=9p2000.L,msize=524288,cache=loose,ro given /given
udevadm settle
for cpu in /sys/devices/system/cpu/cpu[1-9]*; do echo 1 > "$cpu/online"; done
/given/run
echo "run ended with $?"
sync
echo b > /proc/sysrq-trigger
SCRIPT
    chmod +x "$root/usr/local/sbin/run-given"
    cat > "$root/etc/systemd/network/80-dhcp.network" <<'NETWORK'
[Match]
Type=ether

[Network]
DHCP=yes
NETWORK
    chroot "$root" systemctl --quiet enable systemd-networkd run-given
    # Tests start Prometheus and the NFS server themselves; timers would take time at random moments.
    chroot "$root" systemctl --quiet disable prometheus nfs-server nfs-blkmap nfs-client.target rpcbind.service rpcbind.socket
    rm -f "$root"/etc/systemd/system/multi-user.target.wants/{frr,keepalived,rtslib-fb-targetctl,targetclid}.service
    rm -f "$root"/etc/systemd/system/{sysinit,sockets}.target.wants/multipathd.*
    chroot "$root" systemctl --quiet disable apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer
}

server_disk() {
    # It boots with one CPU for the reason in images/tiny/README.md. The last four options save time under emulation.
    # A server with a second NUMA node gets a hugepage of 1 GiB there, and others ignore that option. After the boot, the kernel's own
    # memory may lie in each whole GiB of the node.
    debian_disk server-root 'quiet console=ttyS0,115200 no_timer_check panic=-1 maxcpus=1 hugepagesz=1G hugepages=1:1 mitigations=off tsc=reliable init_on_alloc=0 norandmaps' "$@"
}
