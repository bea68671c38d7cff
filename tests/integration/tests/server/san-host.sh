# Both servers of the test with a LUN. They run without KVM, for the reason in uefi.sh.
modprobe --remove kvm_amd
for device in /dev/watchdog[0-9]; do printf V > "$device"; done
for driver in iTCO_wdt i6300esb; do modprobe --remove $driver; done
modprobe i6300esb
echo "InitiatorName=iqn.2005-10.com.example:$name" > /etc/iscsi/initiatorname.iscsi
echo 'defaults {
    find_multipaths greedy
}
blacklist {
    devnode "!^sd"
}' > /etc/multipath.conf
systemctl start multipathd

# While /srv/stall is frozen, lvcreate stops after it has read the metadata and chosen extents: it archives before it writes.
mkdir /srv/stall
mount LABEL=home /srv/stall
cat > /usr/local/sbin/lvm <<'LVM'
#!/bin/bash
[ "$1" != lvcreate ] || set -- "${@/'backup/archive=0'/'backup/archive=1 backup/archive_dir="/srv/stall"'}"
exec /usr/sbin/lvm "$@"
LVM
chmod +x /usr/local/sbin/lvm

hang() {
    kill -STOP $(systemctl show --value --property MainPID berth-keeper berth-hostd)
    echo 'waiting until the watchdog resets this machine'
    sleep 120
    false
}
