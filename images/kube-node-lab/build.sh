#!/bin/bash
# Makes the `kube-node-lab` disk from the disk $BASE.
set -euo pipefail
shopt -s nullglob
. "$LIB/disk.sh"
export PATH="$PATH:/usr/sbin:/sbin"
# The mount ends with this script, however that ends.
[ "${1:-}" = unshared ] || exec unshare --mount bash "$0" unshared

raw=$WORK/disk.raw root=$WORK/root
qemu-img convert -q -f qcow2 -O raw "$BASE" "$raw"
mkdir "$root"
mount -o loop,offset=1MiB "$raw" "$root"
cp -R "$RECIPE/overlay/." "$root/"
# Without a resolver and a time server, the guest sends nothing to the outside.
rm "$root/etc/resolv.conf"
: > "$root/etc/resolv.conf"
for unit in {systemd-resolved,systemd-timesyncd,ssh,sshd-keygen,apparmor,e2scrub_reap}.service {dpkg-db-backup,e2scrub_all,fstrim}.timer; do
    ln -sf /dev/null "$root/etc/systemd/system/$unit"
done
bash "$RECIPE/../kube-node/preload.sh" "$root" "$CONTAINER_IMAGES"/* >&2
umount "$root"

cat > "$WORK/grub.cfg" <<CONFIG
set root=(hd0,msdos1)
linux /vmlinuz root=LABEL=debian-root ro console=ttyS0,115200 quiet no_timer_check mitigations=off tsc=reliable init_on_alloc=0 norandmaps no5lvl nowatchdog apparmor=0 audit=0
initrd /initrd.img
boot
CONFIG
grub_install "$raw" "$WORK/grub.cfg"
qemu-img convert -q -f raw -O qcow2 -o compat=1.1 "$raw" "$OUT"
