# The second server only joins, and shows what its thin pool has. The first one cuts it off, and switches it off in the end.
until [ -s /mnt/nfs/token ]; do sleep 1; done
berth-hostd join --name h2 --token "$(cat /mnt/nfs/token)" --controller 10.0.0.1:7440
# The CPUs of a guest that is given up stop, although the main thread of its QEMU hangs.
until [[ $(ps -eLo state=,comm=) == *'T CPU 0/KVM'* ]]; do sleep 10; done
until [ -e /mnt/nfs/migrated ]; do
    [ ! -e /mnt/nfs/failed ]
    [ ! -e /mnt/nfs/migrating ] || { thin_content > content; cp content /mnt/nfs/content || true; }
    sleep 10
done
touch /mnt/nfs/done
umount --lazy /mnt/nfs /mnt/nfs3
echo 'waiting until this machine has shut down'
exec > /dev/null 2>&1
sleep infinity
