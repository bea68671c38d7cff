# The second server only joins, and shows how full its thin pool is. The first one cuts it off, and switches it off in the end.
until [ -s /mnt/nfs/token ]; do sleep 1; done
berth-hostd join --name h2 --token "$(cat /mnt/nfs/token)" --controller 10.0.0.1:7440
until [ -e /mnt/nfs/migrated ]; do
    [ ! -e /mnt/nfs/failed ]
    sleep 2
done
lvs --noheadings --options data_percent group/thin > /mnt/nfs/used
umount --lazy /mnt/nfs /mnt/nfs3
echo 'waiting until this machine has shut down'
exec > /dev/null 2>&1
sleep infinity
