# On both servers, when berth-hostd is installed: a share of NFS version 3, and a thin pool.
mkdir -p /mnt/nfs3
if [ "$number" = 1 ]; then
    mkdir /srv/old
    exportfs -o rw,no_root_squash,fsid=1 10.0.0.0/24:/srv/old
fi
wait_until mount -t nfs -o vers=3 10.0.0.1:/srv/old /mnt/nfs3
truncate -s 7G lvm.img
vgcreate group "$(losetup --find --show lvm.img)"
lvcreate --type thin-pool --size 6G --name thin group
# How full the pool is, and a checksum of the part of its volume that has data.
thin_content() {
    echo "$(lvs --noheadings --options data_percent group/thin)" \
        "$(dd if="$(echo /dev/group/berth-*)" bs=1M skip=999 count=22 iflag=direct 2> /dev/null | cksum || true)"
}
