# What the tutorial takes for granted: an NFS server, which is the first server at another address, and scp between the servers.
trap 'touch /shared/ended' EXIT
ip address add 10.0.0.9/24 dev "$link"
mkdir -p /srv/export/disks /srv/export/backups
printf '[nfsd]\ngrace-time=10\nvers3=n\n' > /etc/nfs.conf
systemctl start nfs-server
exportfs -o rw,no_root_squash,fsid=0 10.0.0.0/24:/srv/export

# scp FILE 10.0.0.NUMBER:
scp() {
    cp "$1" /shared/copied
    on "${2:7:1}" "install -m 0600 /shared/copied ~/$(basename "$1")"
}

# Emulated CPUs need more time than the defaults give them.
berth() {
    case "$1 ${2:-}" in
        'ha enable') set -- "$@" --lease-time 60s ;;
        'vm create') set -- "$@" --wait-timeout 15m ;;
    esac
    case "$1 ${2:-}" in
        'vm console') command berth "$@" ;;
        *) command berth --timeout 5m "$@" ;;
    esac
}

# as_printed SERVER COMMAND, where SERVER is a prompt of the tutorial. A token is replaced by the one that the command before printed.
as_printed() {
    local command=$2
    step "$1# $command"
    if [[ $command =~ --token\ ([^ ]*) ]]; then
        command=${command/"${BASH_REMATCH[1]}"/$(grep -o 'berth\.host[^ ]*' printed)}
    fi
    case $1 in
        s1) eval "$command" > printed ;;
        all) eval "$command" > printed; on 2 "$command"; on 3 "$command" ;;
        *) on "${1#s}" "$command" > printed ;;
    esac || { cat printed; return 1; }
    cat printed
}

is_protected() { [ "$(vm_field db '.status.conditions[] | select(.type == "Protected") | .status')" = True ]; }
count_of() { berth "$1" list --output json | jq "[.items[] | select($2)] | length"; }
has_two_verified_backups() { [ "$(count_of backup '.. | .verifiedAt? // empty')" = 2 ]; }

check_what_the_tutorial_promises() {
    step 'what the tutorial promises'
    expect 'voters' 3 "$(berth cluster status --output json | jq '[.members[] | select(.voter and .reachable)] | length')"
    expect 'hosts that are alive' 3 "$(count_of host '.status.liveness == "Alive"')"
    wait_until is_protected
    berth ha explain db --output json | jq --exit-status '.obstacle == null and .target != null'
    wait_until has_two_verified_backups

    step 'the saved keys open the backup'
    mkdir saved
    tar -xzf berth-keys.tar.gz -C saved
    cmp saved/sealing.key /etc/berth/sealing.key
    diff -r saved/authority /etc/berth/authority
    berth backup extract /srv/export/backups first db.raw --volume vm/db --key-file saved/vault.key
    sfdisk --dump db.raw
}
