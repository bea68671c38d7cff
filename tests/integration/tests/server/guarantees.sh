# What the templates promise, on a server with two NUMA nodes and sibling threads. The host has the core 0-1.
configure() {
    sed -i "/^${1%% *} /d; 1i $1" /etc/berth/hostd.toml
}
host_condition() { berth host show h1 --output json | jq --raw-output ".status.conditions[] | select(.type == \"$1\") | .reason"; }
host_condition_is() { [ "$(host_condition "$1")" = "$2" ]; }
allowed_threads() { sed -n 's/^Cpus_allowed_list:\s*//p' "/proc/$1/status"; }
runs_only_on() { [ "$(allowed_threads "$2")" = "$1" ]; }
weight_of() { cat "/sys/fs/cgroup$(cut -d : -f 3 "/proc/$(qemu_of "$1")/cgroup" | sed 's/\.scope.*/.scope/')/cpu.weight"; }
has_weight() { [ "$(weight_of "$1")" = "$2" ]; }
iothread_of() { virsh qemu-monitor-command "$(domain_of "$1")" '{"execute": "query-iothreads"}' | jq '.return[0]."thread-id"'; }
vcpus_of() { vm_field "$1" '.status.placement.vcpus | map(tostring) | join(" ")'; }
topology_of() { virsh dumpxml "$(domain_of "$1")" | grep -o "cores='[0-9]*' threads='[0-9]*'"; }
ticks_of() { sed 's/.*) //' "/proc/$1/stat" | awk '{ print $12 + $13 }'; }
# Prints CPU thread, process and name of each thread that runs now, without those of the kernel. Debian 12 has no ps.
running_threads() {
    { grep -s '' /proc/[0-9]*/task/*/stat || true; } |
        awk '{ split($0, path, "/"); name = $2; sub(/.*\) /, "") } $1 == "R" && $21 > 0 { print $37, path[3], name }'
}
create_high() { berth vm create "$1" --image idle --performance high "${@:2}"; }
# boot_sector NAME CODE: an image that runs two bytes of machine code.
boot_sector() {
    { printf '%b' "$2"; head -c 508 /dev/zero; printf '\x55\xaa'; head -c "${3:-1048064}" /dev/urandom; } > "$1.raw"
    berth image create "$1" --file "$1.raw"
}

expect 'siblings of thread 4' 4-5 "$(cat /sys/devices/system/cpu/cpu4/topology/thread_siblings_list)"
expect 'pages of 1 GiB' 1 "$(cat /sys/kernel/mm/hugepages/hugepages-1048576kB/nr_hugepages)"
boot_sector idle '\xfa\xf4' 33553920
boot_sector busy '\xeb\xfe'

step 'VMs that the last release has started'
create_high old --cpus 2 --memory 64MiB --cpu-shape cores --pages never
berth vm create shared --image idle --cpus 1 --memory 64MiB --performance standard
processes="$(qemu_of old) $(qemu_of shared)"
install new-hostd /usr/bin/berth-hostd
configure 'isolate_threads = true'
systemctl restart berth-hostd
wait_until has_weight shared 40
wait_until host_condition_is ThreadsIsolated Isolated
case $(vcpus_of old) in
    '2 3') others=0-1,4-5 near=0-1 ;;
    '4 5') others=0-3 near=0-3 ;;
esac
wait_until runs_only_on "$near" "$(iothread_of old)"
expect 'threads of the daemon' "$others" "$(allowed_threads "$(systemctl show --value --property MainPID berth-hostd)")"
mkdir /srv/vault
berth pool create vault --kind backup-directory --path /srv/vault
# Its disk still has an IOThread, with which such a QEMU may crash at the end of a backup.
! has_old_qemu || for number in {1..30}; do berth backup create "old-$number" --vm old --pool vault > /dev/null; done
expect 'processes' "$processes" "$(qemu_of old) $(qemu_of shared)"
remove_vm shared
berth vm stop old --force
berth vm start old
expect 'topology of the old VM' "cores='2' threads='1'" "$(topology_of old)"
qemu-img info --force-share "/var/lib/berth/volumes/$(vm_field old .metadata.uid).qcow2" | grep 'extended l2: false'

step 'a standard VM beside busy density VMs, on two threads'
berth vm create db --image busy --cpus 1 --memory 64MiB --performance standard
pids=$(qemu_of db)
for number in 1 2 3 4; do
    berth vm create "batch-$number" --image busy --cpus 1 --memory 64MiB --performance density
    pids="$pids $(qemu_of "batch-$number")"
done
wait_until has_weight batch-4 10
all_ticks() { for pid in $pids; do ticks_of "$pid"; done | paste -sd ' '; }
before=$(all_ticks)
sleep 20
percent=$(echo "$before $(all_ticks)" | awk '{ for (i = 1; i <= 5; i++) sum += $(i + 5) - $i; printf "%d", 200 * ($6 - $1) / sum }')
echo "the standard VM got $percent % of a thread"
[ "$percent" -ge 90 ]
for vm in db batch-{1..4} old; do remove_vm "$vm"; done

step 'high VMs on each node, beside a busy service and a backup'
systemd-run --unit busy sh -c 'while :; do :; done'
create_high first --cpus 2 --memory 64MiB
create_high second --cpus 2 --memory 64MiB
expect 'threads of both' '2 3,4 5' "$({ vcpus_of first; vcpus_of second; } | sort | paste -sd ,)"
wait_until runs_only_on 0-1 "$(systemctl show --value --property MainPID busy)"
for vm in first second; do
    check_runs_as_on_a_server "$vm"
    expect "topology of $vm" "cores='1' threads='2'" "$(topology_of "$vm")"
done
service=$(systemctl show --value --property MainPID busy)
guests=" $(qemu_of first) $(qemu_of second) "
berth backup create nightly --vm first --pool vault &
backup=$!
while kill -0 "$backup" 2> /dev/null; do
    running=$(running_threads)
    # An empty list would pass too.
    grep "^[01] $service " <<< "$running"
    # The threads of QEMU are checked above.
    expect 'work on dedicated threads' '' "$(awk -v guests="$guests" '$1 > 1 && !index(guests, " " $2 " ")' <<< "$running")"
    sleep 1
done
wait "$backup"
systemctl stop busy
expect Isolated True "$(vm_field first '.status.conditions[] | select(.type == "Isolated") | .status')"
remove_vm first
remove_vm second

step 'a preallocated disk'
mkdir /srv/databases
berth pool create databases --kind directory --path /srv/databases --preallocate
berth vm create whole --image idle --cpus 1 --memory 64MiB --disk-size 128MiB --class databases
check_runs_as_on_a_server whole
[ "$(du --summarize --block-size 1M /srv/databases | cut -f 1)" -ge 128 ]
berth backup create whole --vm whole --pool vault
remove_vm whole

step 'a high VM across both nodes'
create_high wide --cpus 4 --memory 128MiB
check_runs_as_on_a_server wide
expect 'nodes with its hugepages' 'N0=32 N1=32' "$(grep huge "/proc/$(qemu_of wide)/numa_maps" | grep -o 'N[01]=[0-9]*' | sort | paste -sd ' ')"
remove_vm wide

step 'a high VM with a page of 1 GiB, whose guest sees its sibling threads'
printf '#!/bin/sh\necho "siblings: $(cat /sys/devices/system/cpu/cpu0/topology/thread_siblings_list)" > /dev/ttyS0\n' > look.sh
berth vm create large --image tiny --cpus 2 --memory 1GiB --performance high --pages 1GiB --user-data look.sh
check_runs_as_on_a_server large
grep 'N1=1 kernelpagesize_kB=1048576' "/proc/$(qemu_of large)/numa_maps"
guest_prints large 'siblings: 0-1'
remove_vm large
wait_until runs_only_on 0-5 1

step 'density guests that fill their page cache'
# Hugepages take all memory but what is booked for two guests and the host, so that the guests fill it soon.
echo 0 > /sys/devices/system/node/node1/hugepages/hugepages-1048576kB/nr_hugepages
total_mib=$(awk '/^MemTotal:/ { print int($2 / 1024) }' /proc/meminfo)
echo $(((total_mib - 2400) / 2)) > /proc/sys/vm/nr_hugepages
configure 'host_memory = "512MiB"'
systemctl restart berth-hostd
cat > fill.sh <<'SCRIPT'
#!/bin/sh
# The kernel drops the cache of a disk that nobody has open.
exec 3< /dev/vda
dd if=/dev/vda of=/dev/null bs=1M
echo 'cache filled' > /dev/ttyS0
sleep 3600
SCRIPT
for vm in one two; do
    berth vm create "$vm" --image tiny --cpus 1 --memory 1GiB --disk-size 1200MiB --performance density --user-data fill.sh
done
processes="$(qemu_of one) $(qemu_of two)"
guest_prints one 'cache filled'
guest_prints two 'cache filled'
berth host show h1 | grep MemoryAvailable
[ "$(host_condition MemoryAvailable)" != Enough ]
expect 'processes' "$processes" "$(qemu_of one) $(qemu_of two)"
expect 'processes that the kernel killed' 'oom_kill 0' "$(grep oom_kill /proc/vmstat)"

step 'memory is returned'
echo 0 > /proc/sys/vm/nr_hugepages
wait_until host_condition_is MemoryAvailable Enough
