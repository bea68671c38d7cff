# The second server joins the cluster of the first, and checks the guests that arrive.
apt install ./berth-hostd_*.deb
until [ -s /mnt/nfs/token ]; do sleep 1; done
berth-hostd join --name h2 --token "$(cat /mnt/nfs/token)" --controller 10.0.0.1:7440
until [ -e /mnt/nfs/arrived ]; do
    [ ! -e /mnt/nfs/failed ]
    sleep 1
done
expect 'arrived guests' 2 "$(virsh list --name | grep -c berth-)"
for file in /run/libvirt/qemu/berth-*.pid; do
    check_qemu_is_confined "$(cat "$file")"
    [ -n "$(find "/proc/$(cat "$file")/fd" -lname anon_inode:kvm-vcpu:0)" ]
done
touch /mnt/nfs/checked
until [ -e /mnt/nfs/left ]; do
    [ ! -e /mnt/nfs/failed ]
    sleep 1
done
wait_until sh -c '! virsh list --all --name | grep berth- && ! ls /var/lib/berth/volumes/*.qcow2'
touch /mnt/nfs/empty
until [ -e /mnt/nfs/may-shut-down ]; do
    [ ! -e /mnt/nfs/failed ]
    sleep 1
done
echo 'waiting until this machine has shut down'
exec > /dev/null 2>&1
systemctl poweroff
sleep infinity
