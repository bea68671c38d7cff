step 'the daemon makes virtual functions'
interface_with() { ip --json link | jq --raw-output ".[] | select(.address == \"$1\") | .ifname"; }
card=$(interface_with 52:54:00:00:02:01)
ip link add link "$(interface_with 52:54:00:00:02:02)" name outside up type vlan id 7
ip address add 192.0.2.1/24 dev outside
printf '\n[virtual_functions]\n%s = 2\n' "$card" >> /etc/berth/hostd.toml
sed -i '1i host_memory = "512MiB"' /etc/berth/hostd.toml
systemctl restart berth-hostd
wait_until sh -c "berth host show h1 --output json | grep sriov/$card"

step 'an image with the kernel of this server, which has their driver'
berth vm create first --image tiny --cpus 1 --memory 128MiB --performance standard
remove_vm first
tiny=$(berth image show tiny --output json | jq --raw-output 'first(.. | .sha256? // empty)')
qemu-img convert "$(find /var/lib/berth -type f -name "*$tiny" | sed -n 1p)" sender.raw
mkdir boot added
mount --options loop,offset=1MiB sender.raw boot
cp "/boot/vmlinuz-$(uname -r)" boot/vmlinuz
cp "$(modinfo --filename igbvf)" "$(modinfo --filename virtio_blk)" added
cat > added/send <<'SCRIPT'
#!/bin/sh
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
insmod /igbvf.ko*
insmod /virtio_blk.ko*
while sleep 1; do dd if=/dev/vda of=/dev/null count=1 iflag=direct 2> /dev/null && echo 'read the disk'; done &
ip address add 192.0.2.2/24 dev eth0
ip link set eth0 up
exec ping 192.0.2.1
SCRIPT
chmod +x added/send
(cd added && find . | cpio --quiet --create --format newc | gzip) >> boot/initramfs
sed -i 's|^APPEND|& rdinit=/send|' boot/syslinux.cfg
umount boot
berth image create sender --file sender.raw

step 'a guest sends with its MAC address in the VLAN of its network'
berth network create fast --interface "$card" --vlan 7 --sriov
berth vm create sender --image sender --cpus 1 --memory 256MiB --performance standard --network fast
check_runs_as_on_a_server sender
guest_prints sender 'bytes from 192.0.2.1'
mac=$(vm_field sender '.status.macs[0]')
expect 'the sender' "$mac" "$(ip --json neighbour show 192.0.2.2 dev outside | jq --raw-output '.[0].lladdr')"

step 'its function is spared when interrupts are repeated'
guest_prints sender 'read the disk'
lose_interrupt "$(domain_of sender)" virtio-disk0
berth vm pause sender
berth vm resume sender
berth vm console sender --new --until 'read the disk' --timeout 5m > /dev/null
journalctl --unit berth-hostd | grep 'repeated the interrupts'
berth vm console sender --new --until 'bytes from 192.0.2.1' --timeout 5m > /dev/null
expect 'state of the guest' running "$(virsh --quiet domstate "$(domain_of sender)")"
remove_vm sender
expect 'functions in the VLAN' 0 "$(ip link show "$card" | sed -n '/vlan 7/p' | wc --lines)"
step done
