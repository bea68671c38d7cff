step 'a shared pool on NFS'
mkdir -p /srv/export /mnt/nfs
chmod 1777 /srv/export
printf '[nfsd]\ngrace-time=10\nlease-time=10\nvers3=n\n' > /etc/nfs.conf
systemctl start nfs-server
exportfs -o rw,root_squash,fsid=0 10.0.0.1:/srv/export
mount -t nfs4 10.0.0.1:/ /mnt/nfs
refused 'no host can use it' berth pool create nfs --kind shared-directory --path /mnt/nfs
# A server that has just started opens no files for some seconds.
wait_until sh -c 'berth pool show nfs | grep no_root_squash'
exportfs -o rw,no_root_squash,fsid=0 10.0.0.1:/srv/export
exportfs -f
wait_until sh -c 'berth pool show nfs --output json | grep fileSystem'
berth volume move data --class nfs
guest_still_writes

step 'a pool gives an image back to its hosts'
{ head -c 510 /dev/urandom; printf '\125\252'; head -c 1048064 /dev/urandom; } > small.raw
small=$(sha256sum small.raw | cut -d ' ' -f 1)
berth image create small --file small.raw
berth volume create on-small --image small --size 16MiB --class nfs
wait_until sh -c "cmp small.raw /mnt/nfs/.berth-images-*/$small.*"
rm "/var/lib/berth/images/$small"
wait_until cmp small.raw "/var/lib/berth/images/$small"
# A confined QEMU opens the file that came back.
berth vm disk attach db on-small
guest_still_writes
berth vm disk detach db on-small
berth volume delete on-small
wait_until sh -c '! ls -d /mnt/nfs/.berth-images-*'

step 'thin volumes stay thin'
# The pool is smaller than one of the volumes.
truncate -s 200M lvm.img
vgcreate group "$(losetup --find --show lvm.img)"
lvcreate --type thin-pool --size 128M --name thin group
berth pool create thin --kind lvm-thin --thin-pool group/thin --overcommit 1000%
berth volume create copy --from-volume data --class thin
berth volume move data --class thin
guest_still_writes
berth backup create saved --volume data
berth volume create restored --from-backup saved --class thin
expect 'volumes with a counter' 3 "$(head --quiet --lines 1 /dev/group/berth-* | grep -ac '^[0-9]')"
expect 'percent of the pool in use' 0 "$(lvs --noheadings -o data_percent group/thin | tr -d ' ' | cut -d . -f 1)"

step 'an encrypted backup on NFS'
mkdir /mnt/nfs/backups
head -c 32 /dev/urandom | sha256sum | cut -c 1-64 > pool.key
berth secret create pool-key --file pool.key
berth pool create safe --kind backup-directory --path /mnt/nfs/backups --key-secret pool-key
berth backup create whole --vm db --pool safe
berth backup verify whole
berth backup extract /mnt/nfs/backups whole data.raw --volume data --key-file pool.key
expect 'counters in the extracted disk' 1 "$(head --lines 1 data.raw | grep -ac '^[0-9]')"
berth backup restore whole --volume data --name again --class thin
expect 'volumes with a counter' 4 "$(head --quiet --lines 1 /dev/group/berth-* | grep -ac '^[0-9]')"
guest_still_writes

step 'a guest waits for storage that fails'
volume=$(basename "$(readlink -f "$(virsh domblklist "$(domain_of db)" | awk '$1 == "vdc" { print $2 }')")")
volume=$(cat "/sys/class/block/$volume/dm/name")
table=$(dmsetup table "$volume")
dmsetup wipe_table --force "$volume"
wait_until sh -c 'berth vm show db | grep "volume data in pool thin has an I/O error"'
dmsetup load "$volume" --table "$table"
dmsetup resume "$volume"
guest_still_writes

step "a guest's volume group on a LUN"
modprobe scsi_debug dev_size_mb=32
wait_until sh -c 'ls /dev/disk/by-id/wwn-0x3*'
lun=$(echo /dev/disk/by-id/wwn-0x3*)
vgcreate guest "$lun"
lvcreate --size 8M --name root guest
refused 'dmsetup remove guest-root' berth pool create san --kind block --device "$lun"
dmsetup remove guest-root
mkdir -p /etc/lvm/devices && touch /etc/lvm/devices/system.devices
echo 'devices { use_devicesfile = 1 }' > /etc/lvm/lvmlocal.conf
lvm vgimportdevices group
udevadm trigger --action add --settle "$lun"
findings=$(berth preflight 2>&1 || true)
grep 'looks only at chosen devices' <<< "$findings"
wait_until berth volume create on-lun --size 16MiB --class san
berth vm disk attach db on-lun
guest_still_writes
check_runs_as_on_a_server db
