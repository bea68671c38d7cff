# From empty disks to a protected VM that survives its server. `set_up_ceph` and `create_protected_vm` are the commands of the manual.
trap 'echo "failed: $BASH_COMMAND" >&2; berth ceph status || true; show_logs' ERR
trap 'touch /shared/ended' EXIT
ceph_field() { berth ceph status --output json | jq --raw-output "$1"; }
is_protected() { [ "$(vm_field db '.status.conditions[] | select(.type == "Protected") | .status')" = True ]; }
is_placed_on() { [ "$(vm_field db .status.host)" = "$1" ]; }
drain_waits_for() { berth host show "$1" | grep -F "$2"; }
guest_goes_on() { berth vm console db --new --until 'synced ' --timeout 15m > /dev/null; }
# Writes the records of a volume to the file `stored`.
read_records() {
    berth snapshot create "of-$1" --volume "$1"
    berth snapshot export "of-$1" "$1.qcow2"
    qemu-img convert -O raw "$1.qcow2" "$1.raw"
    tr -d '\0' < "$1.raw" > stored
}
# Adds what this test needs to the commands of the manual: times for emulated CPUs, less memory, and a guest that writes.
berth() {
    case "$1 ${2:-}" in
        'ceph init') set -- "$@" --disk-memory 1280MiB ;;
        'ha enable') set -- "$@" --lease-time 60s ;;
        'vm create') set -- "$@" --wait-timeout 15m --volume records --user-data /given/records.sh ;;
    esac
    command berth --timeout 5m "$@"
}

step 'three hosts'
for other in 2 3; do
    token=$(berth host add h$other | grep -o 'berth\.host[^ ]*')
    on $other "berth-hostd join --name h$other --token $token --controller 10.0.0.1:7440"
done
for host in h1 h2 h3; do
    wait_until sh -c "berth host show $host --output json | grep pc-q35"
done

step 'a wrong network changes nothing'
refused 'no address in 10.9.0.0/24' berth ceph init h1 h2 h3 --network 10.9.0.0/24
[ ! -e /etc/ceph/ceph.conf ]

step 'the commands of the manual'
set_up_ceph
expect 'disks' 'Up Up Up' "$(ceph_field '[.status.disks[].state] | join(" ")')"
expect 'copies, and those that a write needs' '3 2' "$(ceph osd pool get berth all --format json | jq --raw-output '"\(.size) \(.min_size)"')"
expect 'CPUs of a disk' 0 "$(awk '/^Cpus_allowed_list/ { print $2 }' "/proc/$(pidof ceph-osd)/status")"
refused 'add another disk first' berth ceph remove-disk h1 /dev/sdb

step 'a protected VM'
for host in h1 h3; do berth host cordon $host; done
berth volume create records --size 16MiB --class ceph
create_protected_vm
for host in h1 h3; do berth host uncordon $host; done
guest_prints db 'synced 3 '

step 'a snapshot and a migration'
berth snapshot create live --vm db
berth vm migrate db --to h3
guest_goes_on

step 'used disks'
refused 'is in use' berth ceph add-disk h1 /dev/vda --erase /dev/vda
berth ceph remove-disk h1 /dev/vda
mkswap --quiet /dev/sda
refused 'holds swap' berth ceph add-disk h1 /dev/sda
expect 'the refused disk' swap "$(blkid --probe --output value --match-tag TYPE /dev/sda)"

step 'the helper is killed while it adds a disk'
berth ceph add-disk h1 /dev/sda --erase /dev/sda --no-wait
for sign in /dev/sda1 /var/lib/ceph/berth-draft/fsid; do
    wait_until test -e $sign
    systemctl kill --signal KILL berth-ceph.service
done
berth ceph add-disk h1 /dev/sda

step 'the old disk is removed'
berth ceph remove-disk h1 /dev/sdb
expect 'signatures on the old disk' '' "$(wipefs /dev/sdb)"
expect 'disks in Ceph' 3 "$(ceph osd ls | wc -l)"

step 'two drains at once'
berth host drain h2
berth host drain h1 --yes --no-wait
wait_until drain_waits_for h1 'h2 is drained'
on 2 'systemctl stop ceph-osd.target'
berth host uncordon h2
wait_until drain_waits_for h1 'Ceph cannot spare the host'
on 2 'systemctl start ceph-osd.target'
berth host drain h1 --yes
berth host uncordon h1

step 'a rollout of packages waits for Ceph'
update_command() { printf '#!/bin/sh -e\n%s\n' "$2" | install /dev/stdin "$1"; }
update_command /etc/berth-update 'systemctl stop ceph-osd.target; systemctl restart berth-controller'
update_command /shared/update 'dpkg --install /given/berth-hostd_*.deb; touch /shared/updated'
on 2 'install /shared/update /etc/berth-update'
berth update start --packages --machine h1 --machine h2 --yes --no-wait
wait_until sh -c '! pidof ceph-osd'
wait_until sh -c "berth update status | grep 'h2.*Ceph cannot spare the host'"
[ ! -e /shared/updated ]
systemctl start ceph-osd.target
berth update status --wait
[ -e /shared/updated ]

step 'the server of the VM is switched off'
berth host cordon h2
wait_until is_protected
guest_goes_on
on 3 'cat /var/log/berth/consoles/*/*' | sed -n 's/.*synced \([0-9]* [0-9a-f]\{8\}\)\..*/\1/p' > acknowledged
send 3 'echo run ended with 0 > /dev/ttyS1; echo b > /proc/sysrq-trigger'
off_at=$SECONDS
wait_until is_placed_on h1
wait_until test -s "/run/libvirt/qemu/$(domain_of db).pid"
echo "figure: QEMU started $((SECONDS - off_at)) s after the server was switched off"
guest_goes_on
check_runs_as_on_a_server db
berth ceph status

step 'no acknowledged record is lost'
read_records records
[ -s acknowledged ]
expect 'lost records' '' "$(grep -vxFf stored acknowledged || true)"
expect 'boots that wrote, one after the other' 2 "$(cut -d ' ' -f 2 stored | uniq | wc -l)"

step 'a backup of the running VM, and a restore'
mkdir -p /srv/export /mnt/backups
printf '[nfsd]\ngrace-time=10\nvers3=n\n' > /etc/nfs.conf
systemctl start nfs-server
exportfs -o rw,no_root_squash,fsid=0 10.0.0.0/24:/srv/export
mount -t nfs4 10.0.0.1:/ /mnt/backups
on 2 'mkdir /mnt/backups; mount -t nfs4 10.0.0.1:/ /mnt/backups'
# This waits for the end of the server's grace time.
touch /mnt/backups/ready
mkdir /mnt/backups/pool
berth pool create vault --kind backup-directory --path /mnt/backups/pool
berth backup create saved --volume records
berth volume create restored --from-backup saved --class ceph
read_records restored
expect 'records that the backup lacks' '' "$(grep -vxFf stored acknowledged || true)"
