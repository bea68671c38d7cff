# A pool in a Ceph that exists already, under the units' restrictions and AppArmor. Its one disk is in memory.
step 'a small Ceph'
mkdir -p /srv/ceph/{mon,osd} /srv/vault
uuid=$(cat /proc/sys/kernel/random/uuid)
export CEPH_CONF=/srv/ceph/ceph.conf
cat > $CEPH_CONF <<SETTINGS
[global]
fsid = $uuid
mon_host = [v2:10.0.0.1:3300]
keyring = /srv/ceph/keyring
mon_data = /srv/ceph/mon
mon_data_avail_crit = 0
osd_data = /srv/ceph/osd
osd_objectstore = memstore
osd_op_queue = wpq
osd_erasure_code_plugins = ""
osd_pool_default_size = 1
[osd]
public_addr = 10.0.0.1
SETTINGS
ceph-authtool --create-keyring berth.keyring --gen-key -n client.berth --cap mon 'profile rbd' --cap osd 'profile rbd pool=vms'
cp berth.keyring /srv/ceph/keyring
for name in mon. client.admin osd.0; do
    ceph-authtool /srv/ceph/keyring --gen-key -n $name --cap mon 'allow *' --cap osd 'allow *'
done
monmaptool --create --addv a '[v2:10.0.0.1:3300]' --fsid "$uuid" monmap
ceph-mon --mkfs -i a --monmap monmap
ceph-mon -f -i a > mon.log 2>&1 &
ceph osd new "$uuid"
ceph-osd -i 0 --mkfs --osd-uuid "$uuid"
# Debian 13 looks for the code of RBD relative to the root directory.
env --chdir=/ ceph-osd -f -i 0 > osd.log 2>&1 &
ceph osd pool create vms 2
rbd pool init vms

step 'a protected VM in Ceph'
berth secret create ceph-key --file berth.keyring
berth pool create ceph --kind rbd --ceph-pool vms --monitor 10.0.0.1 --secret ceph-key --no-wait
wait_until sh -c 'berth pool show ceph | grep HEALTH_'
[ -e /dev/watchdog ] || modprobe softdog
berth ha enable --lease-time 120s
berth vm create db --image tiny --cpus 1 --memory 128MiB --performance standard --class ceph --protection on
check_runs_as_on_a_server db
wait_until sh -c 'berth host show h1 --output json | grep Armed'
expect 'slots in Ceph' 1 "$(rados -p vms ls | grep -c berth-witness)"
wait_until sh -c 'rados -p vms ls | grep -E "^berth-file-.*-[0-9a-f]{64}$"'

step 'jobs on a volume in Ceph'
berth pool create vault --kind backup-directory --path /srv/vault
berth volume create data --size 8MiB --class ceph
berth vm disk attach db data
berth snapshot create live --volume data | grep reflink
berth backup create saved --volume data
berth volume create restored --from-backup saved --class ceph
expect 'restarts of the keeper' 0 "$(systemctl show --value --property NRestarts berth-keeper)"
grep VmRSS "/proc/$(systemctl show --value --property MainPID berth-keeper)/status"
remove_vm db
