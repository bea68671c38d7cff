step 'hardware options, and a CD that is changed'
cat > serial.sh <<'SCRIPT'
#!/bin/sh
grep -qa ROOT-1 /sys/block/sda/device/vpd_pg80 && echo has its serial number
cd /sys/class/dmi/id; echo "is $(cat product_uuid) $(cat product_serial)"
SCRIPT
uuid=4c4c4544-0042-3010-8052-b4c04f4a3232
# An image needs a signature, here that of a boot sector.
{ head -c 510 /dev/zero; printf '\x55\xaa'; head -c $((1024 * 1024 - 512)) /dev/urandom; } > second.iso
berth image create second-cd --file second.iso
berth volume create on-sata --size 16MiB
iothreads=(--iothread-per-disk)
! has_old_qemu || iothreads=()
berth vm create devices --image tiny --cpus 1 --memory 128MiB --performance high --realtime --user-data serial.sh --cd tiny --cd '' \
    --boot-bus scsi --boot-serial ROOT-1 --nic-model e1000e --generation-id --watchdog poweroff --tablet usb --video virtio \
    --machine-uuid $uuid --machine-serial 'S, <1>' --time-zone Asia/Tokyo --hyperv relaxed,vpindex,synic,stimer "${iothreads[@]}" --halted
berth vm disk attach devices on-sata --bus sata --serial DATA-1
berth vm start devices --wait-timeout 15m
check_runs_as_on_a_server devices
guest_prints devices 'has its serial number'
guest_prints devices "is $uuid S, <1>"
clock=$(virsh qemu-monitor-command "$(domain_of devices)" '{"execute": "qom-get", "arguments": {"path": "/machine", "property": "rtc-time"}}')
shown=$(jq '.return | [.tm_year + 1900, .tm_mon, .tm_mday, .tm_hour, .tm_min, 0, 0, 0] | mktime' <<< "$clock")
expect 'hours by which the clock is ahead' 9 $(((shown - $(date +%s) + 1800) / 3600))
has_file_open() { [ -n "$(find "/proc/$(qemu_of "$1")/fd" -lname "*$2")" ]; }
has_closed_file() { ! has_file_open "$@"; }
second_cd=$(sha256sum second.iso | cut -c 1-64)
berth vm cd insert devices second-cd --drive 2
wait_until has_file_open devices "$second_cd"
berth vm cd eject devices --drive 2
wait_until has_closed_file devices "$second_cd"
remove_vm devices

step 'a disk with the files of a ConfigMap'
berth kubeconfig --output json | jq --raw-output '.users[0].user[] | @base64d' > client.pem
# create_object COLLECTION: the object is on standard input.
create_object() {
    local body
    body=$(jq --compact-output .)
    printf 'POST %s HTTP/1.1\r\nHost: berth\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s' \
        "$1" ${#body} "$body" | openssl s_client -quiet -connect 10.0.0.1:7440 -cert client.pem > answer 2> /dev/null || true
    grep '^HTTP/1.1 201' answer || { cat answer; return 1; }
}
create_object /api/v1/namespaces/default/configmaps <<< '{"metadata": {"name": "settings"}, "data": {"greeting": "has its files\n"}}'
filesystems= mounting='mount -o ro /dev/vdc'
if [ -e /usr/libexec/virtiofsd ]; then
    filesystems='{"name": "shared", "virtiofs": {}}' mounting='modprobe virtiofs; [ -e /dev/vdc ] && mount -t virtiofs shared'
fi
create_object /apis/kubevirt.io/v1/namespaces/default/virtualmachines <<VM
{"metadata": {"name": "files"}, "spec": {"runStrategy": "Always", "template": {"spec": {
    "domain": {"memory": {"guest": "128Mi"}, "devices": {"filesystems": [$filesystems], "disks": [{"name": "root", "cache": "writethrough"}]}},
    "volumes": [
        {"name": "root", "containerDisk": {"image": "berth.dev/images/tiny"}},
        {"name": "settings", "configMap": {"name": "settings"}},
        {"name": "shared", "configMap": {"name": "settings"}},
        {"name": "seed", "cloudInitNoCloud": {"userData": "#!/bin/sh\nmkdir /m; $mounting /m; touch /m/a || cat /m/greeting /sys/block/vda/cache_type"}}
    ]
}}}}
VM
wait_until sh -c 'berth vm list | grep "files.*Running"'
check_runs_as_on_a_server files
guest_prints files 'has its files'
guest_prints files 'write through'
remove_vm files
expect 'shares that are left' '' "$(find /var/lib/berth /run/berth -name '*.shares')"
