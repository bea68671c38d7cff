#!/bin/sh
# User data of the guest `tiny`. Writes the record N into sector N of its volume, and acknowledges it on the console when it is
# synced. Each boot continues after the records that it finds, and marks its own.
boot=$(cut -c 1-8 /proc/sys/kernel/random/boot_id)
next=$(dd if=/dev/vdc bs=64k count=128 2> /dev/null | tr -d '\0' | wc -l)
while :; do
    # Without pipes, because each further process takes an emulated guest long.
    echo "$next $boot" > /run/next-record
    if dd if=/run/next-record of=/dev/vdc seek="$next" conv=sync,fsync 2> /dev/null; then
        echo "synced $next $boot."
        echo "synced $next $boot." > /run/last-record
        next=$((next + 1))
    fi
    usleep "${pause:-500000}"
done &
