# The start of the scripts of up to three servers, with a $name and a $number from 1 to 3: their network, and a way for the first to run
# commands on the others.
hostname "$name"
echo "127.0.1.1 $name" >> /etc/hosts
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
