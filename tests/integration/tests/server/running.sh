# One guest keeps running through everything that can be done to a VM. It writes a counter to its volume, and reads it back.
cat > writer.sh <<'GUEST'
#!/bin/sh
read_counter() { dd if=/dev/vdc bs=4096 count=1 iflag=direct | head -n 1; }
{
    while sleep 1; do
        devices="$(ls /sys/block | grep -c '^[sv]d') disks and $(ls /sys/class/net | grep -c ^eth) NICs"
        [ "$devices" = "$before" ] || echo "has $devices"
        before=$devices
        [ -b /dev/vdc ] || continue
        [ -z "$counter" ] || [ "$(read_counter)" = "$counter" ] || echo "LOST $counter"
        counter=$((counter + 1))
        echo $counter | dd of=/dev/vdc bs=4096 conv=sync oflag=direct || echo "LOST $counter"
        echo "wrote $counter"
    done
} 2> /dev/null &
GUEST
guest_still_writes() {
    berth vm console db --new --until wrote --timeout 5m > /dev/null
    # After a crash, the guest starts again and writes too.
    expect 'process of the guest' "$first_qemu" "$(qemu_of db)"
    expect 'lost writes' '' "$(sed -n '/LOST/p' /var/log/berth/consoles/*/*)"
}
# The console cannot tell whether a silent guest is paused, spins, has lost an interrupt or waits for a disk.
show_guest() {
    ask_monitor() { virsh qemu-monitor-command "$(domain_of db)" --hmp "$1"; }
    ask_monitor 'info status'
    for _ in 1 2 3; do ask_monitor 'info registers' | grep HLT; done
    ask_monitor 'info lapic'
    for device in $(ask_monitor 'info virtio' | awk '/virtio-blk/ { print $1 }'); do
        ask_monitor "info virtio-queue-status $device 0" | grep -E 'peripheral|inuse|_idx'
    done
}
guest_has() { guest_prints db "has $1" || { show_guest; false; }; }

step 'hot-plug'
berth vm create db --image tiny --cpus 1 --max-cpus 2 --memory 256MiB --max-memory 512MiB --performance standard --user-data writer.sh
first_qemu=$(qemu_of db)
guest_has '2 disks and 1 NICs'
berth volume create data --size 160MiB
berth volume create extra --size 16MiB
berth vm disk attach db data
berth vm disk attach db extra --bus scsi
berth vm nic attach db
guest_has '4 disks and 2 NICs'
berth vm disk detach db extra
guest_has '3 disks and 2 NICs'
berth vm update db --cpus 2 --memory 384MiB
check_runs_as_on_a_server db

step 'consoles'
echo root | berth vm console db --input - --until '~# ' --timeout 5m > /dev/null
echo 'echo $((6 * 7))th' | berth vm console db --input - --until 42th --timeout 5m > /dev/null
berth vm screenshot db screen.png
head -c 4 screen.png | grep -q PNG
berth vm vnc db --listen 127.0.0.1:5999 &
wait_until bash -c 'head -c 3 < /dev/tcp/127.0.0.1/5999 | grep RFB'

if has_old_qemu; then
    expect 'disks with an IOThread' '' "$(virsh dumpxml "$(domain_of db)" | sed -n '/<driver.*iothread=/p')"
else
    step 'a lost interrupt'
    lose_interrupt "$(domain_of db)" ua-vol-
    berth vm pause db
    berth vm resume db
    guest_still_writes
    journalctl --unit berth-hostd | grep 'repeated the interrupts'
fi

step 'a snapshot and two backups'
mkdir /srv/vault
berth pool create vault --kind backup-directory --path /srv/vault
berth snapshot create live --vm db
berth backup create first --vm db
berth backup create second --vm db
berth backup show second | grep incremental
guest_still_writes

step 'pauses while a backup reads'
berth backup create third --vm db --full &
backup=$!
while kill -0 "$backup" 2> /dev/null; do
    berth vm pause db
    berth vm resume db
done
wait "$backup"
guest_still_writes
