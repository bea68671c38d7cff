# The first server is also the array and the file server. Berth connects both hosts to them.
step 'a target with two portals, and two exports'
ip address add 10.0.0.101/24 dev "$link"
truncate -s 1500M $array
targetcli <<TARGET
/backstores/fileio create lun $array write_back=false wwn=$serial
/backstores/fileio/lun set attribute emulate_tpu=1 emulate_tpws=1
/iscsi create $target
/iscsi/$target/tpg1/luns create /backstores/fileio/lun
/iscsi/$target/tpg1/acls create iqn.2005-10.com.example:h1
TARGET
mkdir -p /srv/export/{vms,vault}
printf '[nfsd]\ngrace-time=10\n' > /etc/nfs.conf
systemctl start nfs-server
exportfs -o rw,no_root_squash,fsid=0 10.0.0.0/24:/srv/export
on 2 "berth-hostd join --name h2 --token $(berth host add h2 | grep -o 'berth\.host[^ ]*') --controller 10.0.0.1:7440"
for host in h1 h2; do
    wait_until sh -c "berth host show $host --output json | grep pc-q35"
done
# It disables interrupts and halts.
{ printf '\xfa\xf4\xeb\xfd'; head -c 506 /dev/zero; printf '\x55\xaa'; head -c 2096640 /dev/urandom; } > idle.raw
berth image create idle --file idle.raw

step 'hosts mount NFS'
# The second host is still mounting the wrong export when the corrected pool needs the same mount point.
nft 'table ip cut { chain input { type filter hook input priority 0; ip saddr 10.0.0.2 tcp dport 2049 drop; }; }'
refused 'No such file' berth pool create nas --kind shared-directory --nfs 10.0.0.1:/typo --nfs-options vers=4.2
wait_until on 2 'systemctl is-active mnt-berth-nas.mount | grep -x activating'
berth pool delete nas
berth pool create nas --kind shared-directory --nfs 10.0.0.1:/vms
nft delete table ip cut
wait_until is_ready nas
berth pool create vault --kind backup-directory --nfs 10.0.0.1:/vault
# Without such a hindrance, the command returns only when both hosts can use the pool.
is_ready vault
on 2 'findmnt /mnt/berth/nas | grep nosuid; umount --lazy /mnt/berth/nas'
wait_until on 2 'findmnt /mnt/berth/nas'
wait_until is_ready nas

step 'hosts log in, and take no LUN that has data'
mke2fs -q -E nodiscard $array 2M
refused "offers $lun" berth pool create san --kind shared-lvm --device wwn-0x1 --portal 10.0.0.1,10.0.0.101 --target $target --wait-timeout 3m
berth pool delete san
refused wipefs berth pool create san --kind shared-lvm --device $lun --portal 10.0.0.1,10.0.0.101 --target $target --wait-timeout 3m
wait_until sh -c 'berth pool show san | grep "as iqn.2005-10.com.example:h2"'
wipefs --all /dev/disk/by-id/$lun
targetcli /iscsi/$target/tpg1/acls create iqn.2005-10.com.example:h2
wait_until is_ready san
wait_until on 2 'multipath -l | grep -c " sd" | grep -x 2'
berth export > cluster.yaml
expect 'changes by an export' '' "$(berth apply -f cluster.yaml | sed /^unchanged/d)"

step 'layers on the LUN'
berth host cordon h2
create_vm db san
create_vm web nas
berth host uncordon h2
use_layers db
# The witness, two layers, and the notes of the first disk, the present one and the snapshot.
wait_until has_volumes 6

step 'layers on NFS'
use_layers web

step 'a disk moves to the LUN and back, and leaves nothing there'
write web 90 4M 1M
berth volume move vm/web --class san
write web 7 1M 1k
save snapshot web moved layer
[ "$(lines_with_pattern)" != 0 ]
write web 8 2M 1k
berth volume move vm/web --class nas
save snapshot web back layer
for snapshot in last moved back; do compare web-$snapshot; done
remove_vm web
berth snapshot delete web-moved --yes
wait_until has_volumes 6
expect 'data of the deleted disk' 0 "$(lines_with_pattern)"

step 'twenty disks'
for number in $(seq 16); do
    echo "--- {apiVersion: berth/v1, kind: Volume, metadata: {name: v$number}, spec: {size: 4MiB, image: idle, storageClass: san}}"
done | sed 's/^--- /---\n/' | berth apply -f -
wait_until has_no_jobs
expect volumes 38 "$(volumes_in_group)"

step 'a host freezes inside lvcreate'
berth ha enable --lease-time 60s
berth host cordon h1
on 2 'fsfreeze --freeze /srv/stall'
berth volume create v17 --image idle --size 4MiB --class san --no-wait
wait_until on 2 'grep -l percpu_rwsem /proc/[0-9]*/wchan | sed s/wchan/cmdline/ | xargs -r cat | grep -a lvcreate'
nft 'table ip cut { chain input { type filter hook input priority 0; ip saddr 10.0.0.2 tcp dport != { 2049, 3260 } drop; }; }'
berth host uncordon h1
wait_until sh -c 'berth host list | grep Lost'
for number in 18 19; do berth volume create v$number --image idle --size 4MiB --class san --no-wait; done
berth volume resize vm/db 72MiB
berth vm restart db --force
berth pool show san | grep 'confirm-dead h2'
expect 'volumes while it is frozen' 38 "$(volumes_in_group)"
on 2 'fsfreeze --unfreeze /srv/stall'
wait_until has_volumes 40
nft delete table ip cut
wait_until has_no_jobs
wait_until has_size db 72
expect volumes 44 "$(volumes_in_group)"
vgck --nolocking
for number in 1 16 17 18 19; do
    berth backup create v$number --volume v$number
    berth snapshot export v$number exported --force
    qemu-img compare exported idle.raw
done
compare db-last

step 'a path fails'
nft 'table ip cut { chain input { type filter hook input priority 0; ip daddr 10.0.0.1 tcp dport 3260 reject with tcp reset; }; }'
write db 9 3M 1M
nft delete table ip cut
wait_until is_ready san
save snapshot db path layer
compare db-path
berth vm stop db --force

step 'a protected VM with UEFI and a TPM'
berth host cordon h1
create_vm safe san --firmware uefi --tpm --protection on
berth host uncordon h1
save snapshot safe before layer
write safe 10 1M 5M
# The end of the variables is unused.
on 2 "virsh qemu-monitor-command $(domain_of safe) --hmp 'qemu-io -d /machine/system.flash1 \"write -f -P 81 200k 512\"'"
wait_until is_protected safe
on 2 'grep manufacturing /var/log/swtpm/libvirt/qemu/*'

step 'a failover'
touch /shared/ended
wait_until test -s "/run/libvirt/qemu/$(domain_of safe).pid"
wait_until sh -c 'berth vm list | grep "safe .*Running"'
check_is_confined safe
grep -c QQQQQQQQ "/var/lib/berth/volumes/$(vm_field safe .metadata.uid).nvram"
expect 'new TPMs' '' "$(sed -n /manufacturing/p /var/log/swtpm/libvirt/qemu/*)"
save snapshot safe after layer
compare safe-before
compare safe-after

step 'space is reused only when the lost host is confirmed dead'
volumes=$(volumes_in_group)
berth volume delete v1
wait_until sh -c 'berth pool show san | grep "deleted disks keep"'
expect volumes "$volumes" "$(volumes_in_group)"
berth host confirm-dead h2 --yes-i-am-sure h2
wait_until has_volumes $((volumes - 2))
step done
