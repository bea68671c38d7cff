#!/bin/bash
# Runs mkosi in a Debian with its tools, because this machine's release may have none that is recent enough.
#   build.sh TOOLS WORK   TOOLS: directory with that Debian   WORK: copy of this directory, with packages and version added
# The results are in WORK/out: the installation medium, the files for a network boot, and the parts of an update.
set -euo pipefail

if [ "${1:-}" != inside ]; then
    export TOOLS=$1 WORK=$2
    mkdir -p "$TOOLS/old" "$TOOLS/build"
    # pivot_root instead of chroot: mkosi makes namespaces of its own.
    exec unshare --mount --propagation private bash -c '
        set -euo pipefail
        mount --bind "$TOOLS" "$TOOLS"
        for directory in proc sys dev; do mount --rbind "/$directory" "$TOOLS/$directory"; done
        mount --rbind "$WORK" "$TOOLS/build"
        mount -t tmpfs tmpfs "$TOOLS/run"
        mount -t tmpfs tmpfs "$TOOLS/tmp"
        mount -t tmpfs tmpfs "$TOOLS/var/tmp"
        rm -f "$TOOLS/etc/resolv.conf"
        cat /etc/resolv.conf > "$TOOLS/etc/resolv.conf"
        cd "$TOOLS"
        pivot_root . old
        umount -l /old
        exec env -i PATH=/usr/sbin:/usr/bin HOME=/root LC_ALL=C.UTF-8 bash /build/build.sh inside'
fi

cd /build
# Partitions of an earlier build have other names, and would stay.
rm -rf out
# mkosi would keep its installed packages although the users have changed.
if ! diff --recursive --brief mkosi.skeleton cache/skeleton > /dev/null 2>&1; then
    mkdir -p cache
    rm -rf cache/skeleton cache/*x86-64.{cache,manifest}
    cp --recursive mkosi.skeleton cache/skeleton
fi
# Writes a file $2 whose text $1 the boot loader adds to the kernel command line.
addon() {
    ukify build --stub=/usr/lib/systemd/boot/efi/addonx64.efi.stub --cmdline="$1" --output="$2"
}
mkdir -p mkosi.extra/usr/lib/berth/serial-ports
for port in ttyS{0..3},{9600,19200,38400,57600,115200}; do
    addon "console=$port" "mkosi.extra/usr/lib/berth/serial-ports/$port"
done
mkosi --force build
cd out
kernel=(berth_*.efi)
kernel=${kernel[0]}
medium=${kernel%.efi}.raw
# This turns the image into the installer, which does not copy it.
installer='console=ttyS0,115200 berth.install'
addon "$installer" install.addon.efi
# Partitions begin at these sectors, in the order of mkosi.repart.
mapfile -t sectors < <(sfdisk --json "$medium" | grep '"start"' | tr -dc '0-9\n')
esp="$medium@@$((sectors[0] * 512))"
mmd -D s -i "$esp" ::/loader ::/loader/addons || true
mcopy -i "$esp" install.addon.efi ::/loader/addons/
rm install.addon.efi
# FAT16 with sectors of 512 bytes, which Windows and macOS read too.
truncate -s 64M answers
mkfs.fat -F 16 -S 512 -n BERTH answers
mcopy -i answers ../berth-install.toml ::
dd if=answers of="$medium" bs=512 seek="${sectors[1]}" conv=notrunc status=none
rm answers

# For a network boot, the medium travels in the initial RAM disk, where berth-medium.service makes it a disk.
mkdir netboot
ukify inspect "$kernel" --section=.linux:binary@netboot/linux --section=.initrd:binary@netboot/initrd --section=.cmdline:text@cmdline > /dev/null
# The kernel expects each further archive at a multiple of four bytes.
truncate -s %4 netboot/initrd
cp --sparse=always "$medium" berth-medium
# The initial RAM disk gets only half of the free memory, and cpio would fill the holes.
tar --create --sparse --file berth-medium.tar berth-medium
echo berth-medium.tar | cpio --quiet --create --format=newc | zstd --quiet --fast --threads=0 >> netboot/initrd
cat > netboot/boot.ipxe <<SCRIPT
#!ipxe
kernel linux initrd=initrd $(tr -d '\0' < cmdline) $installer
initrd initrd
boot
SCRIPT
rm berth-medium berth-medium.tar cmdline
