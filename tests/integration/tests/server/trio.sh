# The start of the scripts of three servers, with $number 1 to 3: their network, and a way for the first to run commands on the others.
hostname "h$number"
echo "127.0.1.1 h$number" >> /etc/hosts
ip address delete 10.0.0.1/32 dev lo
link=$(basename "$(dirname "$(grep -l "^52:54:00:00:01:0$number" /sys/class/net/*/address)")")
ip address add "10.0.0.$number/24" dev "$link"
ip link set "$link" up
mkdir -p /shared
mount -t 9p -o trans=virtio,version=9p2000.L shared /shared

# send NUMBER COMMAND: does not wait for it.
send() {
    echo "$2" > "/shared/draft-$1"
    mv "/shared/draft-$1" "/shared/command-$1"
}

# on NUMBER COMMAND
on() {
    rm -f "/shared/status-$1"
    send "$@"
    until [ -s "/shared/status-$1" ]; do sleep 1; done
    cat "/shared/output-$1"
    return "$(cat "/shared/status-$1")"
}

execute_commands() {
    until [ -e /shared/ended ]; do
        sleep 2
        [ -e "/shared/command-$number" ] || continue
        mv "/shared/command-$number" "/shared/running-$number"
        local status=0
        bash -e "/shared/running-$number" > "/shared/output-$number" 2>&1 || status=$?
        echo $status > "/shared/status-$number"
    done
}

# Ceph measures each new disk, which takes emulated CPUs many minutes.
echo CEPH_ARGS=--osd-mclock-skip-benchmark=true >> /etc/default/ceph
# A manager loads each module into an interpreter of its own, also those that are off. That takes minutes too.
rm -r /usr/share/ceph/mgr/{alerts,influx,insights,localpool,mirroring,nfs,osd_*,prometheus,restful,selftest,snap_schedule,stats,telegraf,test_*,zabbix}
python3 -m compileall -q -l /usr/share/ceph/mgr
