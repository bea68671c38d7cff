# Creates the mount and UTS namespaces of host $1, whose directory is $2, prints "ready", and keeps them alive.
set -e
hostname "$1"
# Copies of other labs' network namespaces would keep those alive.
umount -R -l /run/netns 2>/dev/null || true
# Mounts /sys for this network namespace, with the cgroups of the machine.
mkdir -p "$2/cgroup"
mount --rbind /sys/fs/cgroup "$2/cgroup"
mount -t sysfs sysfs /sys
mount --move "$2/cgroup" /sys/fs/cgroup
# A host that was switched on again has another boot ID than the machine.
[ ! -e "$2/boot_id" ] || mount --bind "$2/boot_id" /proc/sys/kernel/random/boot_id
while [ $# -gt 2 ]; do
    mount --bind "$2/$3" "$4"
    host=$1 folder=$2
    shift 4
    set -- "$host" "$folder" "$@"
done
# libvirt locks serial consoles in /var/lock, which is a link to /run/lock.
mkdir -p /run/hugepages /run/lock
mount -t hugetlbfs -o pagesize=2M hugetlbfs /run/hugepages
echo ready
exec sleep infinity >/dev/null
