# Leaves a disk as a lost interrupt does (decision 52), and returns when its guest waits in vain.
# It takes the domain and the start of the alias of a disk that the guest uses again and again.
# QEMU sends no interrupt if the guest seems not to have read the last result.
lose_interrupt() (
    domain=$1
    hmp() { virsh --connect qemu:///system qemu-monitor-command "$domain" --hmp "$1" | tr -d '\r'; }
    device=$(hmp 'info virtio' | awk -v alias="/$2" 'index($1, alias) { print $1 }')
    queue_field() { hmp "info virtio-queue-status $device 0" | awk -v name="$1:" '$1 == name { print $2 }'; }
    guest_address=$(($(queue_field avail) + 4 + 2 * $(queue_field num)))
    qemu_address=$(hmp "gpa2hva $guest_address" | awk 'NF { print $NF }')
    memory=/proc/$(cat "/run/libvirt/qemu/$domain.pid")/mem
    while :; do
        results=$(queue_field used_idx)
        position=$(((results - 1) & 0xffff))
        printf '%b' "$(printf '\\x%02x\\x%02x' $((position & 0xff)) $((position >> 8)))" |
            dd of="$memory" bs=2 seek=$((qemu_address / 2)) conv=notrunc status=none
        while [ "$(queue_field used_idx)" = "$results" ]; do :; done
        # A guest that had a request under way may have overwritten it.
        [ "$(hmp "xp /1hu $guest_address" | awk 'NF { print $NF }')" != "$position" ] || break
    done
)
