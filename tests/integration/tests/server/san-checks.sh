# Functions for san.sh. The monitor of a VM writes in place of its guest, and the file VM.raw gets the same.
trap 'echo "failed: $BASH_COMMAND" >&2; berth job list; berth pool show san; show_logs; touch /shared/ended' ERR
target=iqn.2005-10.com.example:vms
serial=11111111-2222-3333-4444-555555555555
lun=wwn-0x60014051111111122223333444455555
array=/dev/shm/lun

on_host_of() { if [ "$(vm_field "$1" .status.host)" = h1 ]; then bash -ec "$2"; else on 2 "$2"; fi; }
pool_field() { berth pool show "$1" --output json | jq --raw-output "$2"; }
is_ready() { [ "$(pool_field "$1" .status.readyHosts)" = 2 ]; }
has_no_jobs() { [ "$(berth job list --output json | jq '[.items[] | select(.status.phase == "Running")] | length')" = 0 ]; }
volumes_in_group() { lvs --nolocking --noheadings -o lv_name | wc -l; }
has_volumes() { [ "$(volumes_in_group)" = "$1" ]; }
# Looks on the LUN for the byte 90. It reads to the end, because a broken pipe would run the trap, which ends the second server.
lines_with_pattern() { head -c 700M $array | tr -d '\0' | grep -ca ZZZZZZZZZZZZZZZZ || true; }
is_protected() { [ "$(vm_field "$1" '.status.conditions[] | select(.type == "Protected") | .status')" = True ]; }
has_size() { on_host_of "$1" "virsh domblkinfo $(domain_of "$1") vda" | grep "Capacity: *$(($2 << 20))"; }

# create_vm NAME CLASS OPTIONS...
create_vm() {
    berth vm create "$1" --image idle --cpus 1 --memory 128MiB --performance density --disk-size 8MiB --class "${@:2}"
    cp idle.raw "$1.raw"
    truncate -s 8M "$1.raw"
}

# write VM BYTE OFFSET LENGTH
write() {
    local request="write -f -P $2 $3 $4"
    qemu-io -f raw -c "$request" "$1.raw" > /dev/null
    on_host_of "$1" "virsh -q qemu-monitor-command $(domain_of "$1") --hmp \
        'qemu-io -d /machine/peripheral/virtio-disk0/virtio-backend \"$request\"'"
}

# save snapshot|backup VM NAME METHOD
save() {
    berth "$1" create "$2-$3" --vm "$2" --freeze 0 | tee saved
    grep -q "$4" saved
    cp "$2.raw" "$2-$3.raw"
}

compare() {
    berth snapshot export "$1" exported --volume "vm/${1%%-*}" --force
    qemu-img compare exported "$1.raw"
}

# A VM on h1 gets layers, grows, migrates, merges while it runs and while it does not, and is reverted.
use_layers() {
    check_is_confined "$1"
    write "$1" 1 1000k 3M
    save snapshot "$1" first layer
    write "$1" 2 3001k 2M
    save backup "$1" full full-copy
    save snapshot "$1" second layer
    berth volume resize "vm/$1" 64MiB
    wait_until has_size "$1" 64
    truncate -s 64M "$1.raw"
    write "$1" 3 7M 56M
    save backup "$1" grown ''
    save snapshot "$1" third layer
    berth vm migrate "$1"
    expect host h2 "$(vm_field "$1" .status.host)"
    write "$1" 4 6M 2M
    berth snapshot delete "$1-second" --yes
    wait_until has_no_jobs
    compare "$1-third"
    berth snapshot delete "$1-third" --yes
    wait_until has_no_jobs
    write "$1" 5 2M 1k
    save backup "$1" merged incremental
    compare "$1-merged"
    berth vm migrate "$1"
    berth vm stop "$1" --force
    berth snapshot restore "$1-first" --yes
    cp "$1-first.raw" "$1.raw"
    berth snapshot delete "$1-first" --yes
    wait_until has_no_jobs
    berth vm start "$1"
    write "$1" 6 5M 1M
    save snapshot "$1" last layer
    compare "$1-last"
    expect 'failed jobs' '' "$(berth job list | sed -n /Failed/p)"
}
