# The second server gets a protected guest, survives what must not reset it, and then hangs.
trap 'echo "failed: $BASH_COMMAND" >&2; show_logs; touch /mnt/nfs/failed' ERR
pid_of() { systemctl show --value --property MainPID "$1"; }
watchdog_is() { grep -qx "$1" /sys/class/watchdog/watchdog0/state; }

step 'a watchdog'
# The chipset has one too, which may have become the first. It runs from the start, and its driver is in use until it is stopped.
for device in /dev/watchdog[0-9]; do printf V > "$device"; done
for driver in iTCO_wdt i6300esb; do modprobe --remove $driver; done
printf 'blacklist i6300esb\nblacklist iTCO_wdt\n' > /etc/modprobe.d/watchdogs.conf
[ ! -e /dev/watchdog ]
apt install ./berth_*.deb ./berth-hostd_*.deb
until [ -s /mnt/nfs/token ]; do sleep 1; done
berth-hostd join --name h2 --token "$(cat /mnt/nfs/token)" --controller 10.0.0.1:7440
touch /mnt/nfs/joined
# The keeper runs already.
systemctl enable --now berth-watchdog@i6300esb
findings=$(berth preflight 2>&1 || true)
grep '^watchdog  *passed .*i6300ESB' <<< "$findings"
grep '^keeper  *passed' <<< "$findings"
until [ -e /mnt/nfs/protected ]; do
    [ ! -e /mnt/nfs/failed ]
    sleep 1
done
watchdog_is active

step 'an upgrade, restarts and a removal reset nothing'
qemu=$(cat /run/libvirt/qemu/berth-*.pid)
keeper=$(pid_of berth-keeper)
daemon=$(pid_of berth-hostd)
dpkg --install ./berth-hostd_*.deb
[ "$(pid_of berth-hostd)" != "$daemon" ]
refused 'this host has protected VMs' apt-get remove --yes berth-hostd
expect 'the keeper' "$keeper" "$(pid_of berth-keeper)"
systemctl restart berth-keeper
# Longer than the watchdog's timeout.
sleep 20
systemctl is-active berth-keeper
systemctl is-active berth-hostd
watchdog_is active
kill -0 "$qemu"

step 'the keeper and the daemon hang, but the guest goes on'
cat /var/log/berth/consoles/*/* | sed -n 's/.*synced \([0-9]* [0-9a-f]\{8\}\)\..*/\1/p' > /mnt/nfs/acknowledged
kill -STOP "$(pid_of berth-keeper)" "$(pid_of berth-hostd)"
touch /mnt/nfs/hung
echo 'waiting until the watchdog resets this machine'
for _ in $(seq 120); do
    touch /mnt/nfs/alive
    sleep 1
done
echo 'the watchdog has not reset this machine'
false
