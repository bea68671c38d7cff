#!/usr/bin/env bash
# Writes `data/` with the programs of this release. Usage, as root: make-data.sh PROGRAMS KUBECTL
#
# PROGRAMS is the directory with berth, berth-controller, berth-hostd and berth-lab. The guests boot nothing, so the disks are small.
set -euo pipefail
programs=$(realpath "$1") kubectl=$(realpath "$2") out=$(realpath "$(dirname "$0")")/data
work=/var/tmp/berth-release lab=/var/tmp/berth-release/lab
export PATH=$programs:$PATH BERTH_CONFIG=$lab/clients/admin/config.yaml KUBECONFIG=$work/kubeconfig
mkdir "$out" "$work" "$work/fast" "$work/shared" "$work/vault" "$work/safe"
trap 'berth-lab --state-dir $lab down; rm -r $work' EXIT
berth-lab --state-dir $lab up --binaries "$programs" --number 82 --hugepages 64 --memory-mib 3584 --hosts 3 --keepers
cd $work

# Arguments: the name of a daemon of this lab, and the directory with its process ID unless the lab has started it.
stop() {
    local pid
    pid=$(grep -o '"pid": *[0-9]*' "${2:-$lab/pids}/$1.json" | tr -dc 0-9)
    kill "$pid"
    timeout 60 tail --pid="$pid" -f /dev/null
}

# A rollout needs a machine with an update command.
stop c3
berth-lab --state-dir $lab exec c3 env BERTH_UPDATE_COMMAND=/bin/true sh -c \
    "echo '\"pid\":' \$\$ > $work/c3.json; exec berth-controller --config $lab/c3/controller.toml" 2> c3.log &

# Accounts and catalog.
berth account create admin --role cluster-admin
berth project create shop --quota vms=10,memory=64GiB --label team=web
berth role create starter --right vm.read,vm.power,secret.reveal,config.read
berth account create ada --role starter@shop
berth token create ada --name ci > /dev/null
berth host add --count 3 > /dev/null
berth instancetype create small --cpus 1 --memory 64MiB
berth preference create growing --max-cpus 2 --max-memory 512MiB
echo '#cloud-config' | berth secret create seed --from-file -
echo 'key:secret' | berth secret create s3-keys --from-file -

# Pools of each kind. No host can use those with --no-wait.
berth pool create fast --kind directory --path $work/fast
berth pool create nfs --kind shared-directory --path $work/shared
berth pool create vault --kind backup-directory --path $work/vault
berth pool create thin --kind lvm-thin --thin-pool none/vms --no-wait
berth pool create san --kind block --device wwn-0x6001405a --no-wait
echo AQAAAAAAAAAAABAAAAECAwQFBgcICQoLDA0ODw== | berth secret create ceph-key --file -
echo 000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f | berth secret create pool-key --file -
berth pool create safe --kind backup-directory --path $work/safe --key-secret pool-key
berth pool update local --overcommit 200%
berth storageclass create standard --pool nfs --max-size 100GiB --iops 2000 --bandwidth 100MiB

# An import that succeeds, and one that fails.
echo 'data of release 0.3' > image.raw
truncate -s 4M image.raw
printf '\x55\xaa' | dd of=image.raw bs=1 seek=510 conv=notrunc status=none
berth image create tiny --file image.raw
berth image create missing --url http://127.0.0.1:9/disk.qcow2 || true

berth network create lan --subnet 10.20.0.0/24 --subnet6 fd00:1:2:3::/64 --dns-search example.com
berth network create secure --encrypt --mtu 1300
berth network create office --interface eth9 --vlan 10

small=(--image tiny --cpus 1 --memory 64MiB --performance density --grace 1s)
echo 'version: 2' > network.yaml
echo '#cloud-config' > vendor.yaml
berth volume create data --image tiny --class standard --iops 1000
berth volume create blank --size 64MiB
berth vm create web "${small[@]}" --label app=web --network lan,ip=10.20.0.9 --volume data --user-data-secret seed --protect
berth vm create db "${small[@]}" --label app=db --network lan --volume blank --class fast --keep-disk --apart host:app=web \
    --vendor-data vendor.yaml --network-config network.yaml
berth vm create old --image tiny --instancetype small --performance high --project shop
berth vm stop old --force --project shop
berth vm update old --memory 128MiB --cpus 1 --project shop
berth vm rename old pinned --project shop
berth vm create waiting "${small[@]}" --on-hosts gpu --no-wait

berth snapshot create before-upgrade --vm web --freeze 0
berth backup create monday --volume data --pool vault --freeze 0
berth backup create tuesday --volume data --pool vault --freeze 0
berth volume create copy --from-snapshot before-upgrade --from-volume data
berth volume move copy --class local
berth volume protect copy

berth network policy create db --select app=db --ingress 'vms:app=web cidr:192.0.2.0/24 except:192.0.2.128/25 port:5432' --egress none
berth address pool create outside --range 10.88.82.240-10.88.82.249 --for-project default
berth lb create web --network lan --port 443:8443 --port 53/udp --select app=web --fixed-endpoint 10.20.0.100 --check none
berth address attach db
berth vm nic update web --allow-address 10.20.0.100

# Failover, migrations and drains.
berth ha enable --reserve none
berth migration settings --max-per-host 3 --bandwidth 500MiB
berth migration policy create databases --selector app=db --max-downtime 100ms
berth budget create web --selector app=web --max-unavailable 1
berth vm create guarded "${small[@]}" --label app=guarded --class standard --protection on --user-data-secret seed \
    --nic-model e1000e --boot-serial ROOT-1
berth vm migrate guarded
berth host bmc set h3 --url https://127.0.0.1:9 --secret s3-keys --no-wait

berth backup schedule create nightly --pool safe --selector app=guarded --cluster-state --every 366d --keep-daily 7
berth web --print > /dev/null

# One object of each kind that the Kubernetes API stores.
berth kubeconfig --file "$KUBECONFIG"
"$kubectl" apply -f "$out/../kube.yaml"
"$kubectl" wait --for=condition=Ready vm/app datavolume/blank --namespace cluster --timeout 5m
create_later() {
    "$kubectl" apply -f "$out/../kube-later.yaml" --selector "step=$1"
    "$kubectl" wait --namespace cluster --timeout 5m "${@:2}"
}
create_later 1 --for=jsonpath=.status.phase=Succeeded virtualmachineinstancemigration/app
create_later 2 --for=jsonpath=.status.readyToUse=true volumesnapshot/monday
create_later 3 --for=jsonpath=.status.readyToUse=true virtualmachinesnapshot/before
create_later 4 --for=jsonpath=.status.phase=Succeeded virtualmachineclone/twin
create_later 5 --for=jsonpath=.status.complete=true virtualmachinerestore/undo

# These wait for ever: the guest runs no kubeadm, the hosts have no systemd for Ceph, and the window is closed.
berth kube create prod --image tiny --control-plane-cpus 2 --control-plane-memory 1800MiB --workers 0 --performance density --no-wait
berth ceph init h1 h2 h3 --no-wait
berth host drain h3 --yes --no-wait
berth update settings --window "$(LC_ALL=C date --date '3 days' +%a)" --batch-size 2
berth update start --packages --yes --no-wait
berth update pause
# Last, because a server that does not answer delays the checks of other pools.
berth pool create offsite --kind s3 --url https://127.0.0.1:9/backups/berth --secret s3-keys --no-wait
berth pool create rados --kind rbd --ceph-pool vms --monitor 127.0.0.1:9 --ceph-user berth --secret ceph-key --no-wait

# Arguments: the directory for the lists.
write_lists() {
    mkdir "$1"
    for kind in account host image instancetype pool preference project role storageclass token; do
        berth $kind list -o json > "$1/$kind.json"
    done
    for kind in address backup budget job kube lb migration network secret snapshot vm volume; do
        berth $kind list --all-projects -o json > "$1/$kind.json"
    done
    berth address pool list -o json > "$1/address-pool.json"
    berth address list --shared --all-projects -o json > "$1/shared-address.json"
    berth network policy list --all-projects -o json > "$1/policy.json"
    berth volume list --boot-disks --all-projects -o json > "$1/boot-disk.json"
    berth migration policy list -o json > "$1/migration-policy.json"
    berth migration settings -o json > "$1/migration-settings.json"
    berth backup schedule list -o json > "$1/schedule.json"
    berth ha settings -o json > "$1/ha-settings.json"
    berth update status -o json > "$1/update.json"
    berth ceph status -o json > "$1/ceph.json"
}

# Arguments: the member, and the directory for its files.
keep_controller() {
    mkdir "$2"
    cp -r "$lab/$1"/{controller.toml,data,sealing.key} "$2"
}

# Hosts report for a while after the last change, and measure their usage meanwhile.
sleep 70
write_lists "$out/lists"
berth cluster backup "$out/backup.berth"
for member in c1 c2 h1 h2 h3; do stop $member; done
stop c3 $work
keep_controller c1 "$out/c1"
for host in h1 h2 h3; do
    mkdir "$out/$host"
    cp -r "$lab/$host"/{hostd.toml,data,volumes} "$out/$host"
done
mkdir "$out/pools"
cp -r fast shared vault safe "$out/pools"

rm -r $lab/c1/data
berth-controller restore --from "$out/backup.berth" --config $lab/c1/controller.toml
keep_controller c1 "$out/restored"
berth-lab --state-dir $lab exec c1 berth-controller --config $lab/c1/controller.toml 2> restored.log &
until berth vm list > /dev/null; do sleep 1; done
write_lists "$out/restored-lists"
# The leader goes on working on these.
rm "$out"/restored-lists/{ceph,kube}.json
"$kubectl" get -f "$out/../kube.yaml" -f "$out/../kube-later.yaml" --show-managed-fields -o json > "$out/kube.json"
