step 'the template high, as kernel and QEMU see it'
berth host show h1 | grep KvmUsable
berth vm create fast --image tiny --cpus 2 --memory 128MiB --performance high
check_runs_as_on_a_server fast
qemu=$(qemu_of fast)
domain=$(domain_of fast)
ask_qemu() { virsh qemu-monitor-command "$domain" "$1" | jq --raw-output "$2"; }
pinned=$(for thread in $(ask_qemu '{"execute": "query-cpus-fast"}' '.return[]."thread-id"'); do
    sed -n 's/^Cpus_allowed_list:\s*//p' "/proc/$thread/status"
done | paste -sd ' ')
expect 'threads of the vCPUs' "$(vm_field fast '.status.placement.vcpus | map(tostring) | join(" ")')" "$pinned"
expect 'KiB in hugepages' 131072 "$(awk '/^HugetlbPages:/ { print $2 }' "/proc/$qemu/status")"
queues='{"execute": "qom-get", "arguments": {"path": "/machine/peripheral/virtio-disk0", "property": "num-queues"}}'
expect 'queues of the disk' 2 "$(ask_qemu "$queues" .return)"
# The kernel has a worker for each queue pair: a process before Linux 6.4, and a thread of QEMU since then.
expect 'workers of vhost-net' 2 "$(cat /proc/[0-9]*/task/*/comm 2> /dev/null | grep -cx "vhost-$qemu")"
expect 'limit of native AIO' 1048576 "$(cat /proc/sys/fs/aio-max-nr)"
expect 'access list of the directory for TPM sockets' drwxrwx---+ "$(ls -ld /run/libvirt/qemu/swtpm | cut -d ' ' -f 1)"
