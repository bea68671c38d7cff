# The start of the scripts of two servers, with $number 1 or 2: the link between them, and a directory that both see.
# NFS knows a client by its name, and two clients with one name take each other's locks.
hostname "h$number"
echo "127.0.1.1 h$number" >> /etc/hosts
ip address delete 10.0.0.1/32 dev lo
link=$(basename "$(dirname "$(grep -l "^52:54:00:00:01:0$number" /sys/class/net/*/address)")")
ip address add "10.0.0.$number/24" dev "$link"
ip link set "$link" up
mkdir -p /mnt/nfs
if [ "$number" = 1 ]; then
    mkdir -p /srv/export/pool
    printf '[nfsd]\ngrace-time=10\n' > /etc/nfs.conf
    systemctl start nfs-server
    exportfs -o rw,no_root_squash,fsid=0 10.0.0.0/24:/srv/export
fi
# The scripts wait for each other's files, so they must see new ones at once. The pool has the default options, as at most sites.
wait_until mount -t nfs4 -o lookupcache=positive 10.0.0.1:/ /mnt/nfs
mount -t nfs4 10.0.0.1:/pool /mnt/nfs/pool
