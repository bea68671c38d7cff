# The second server hangs while its protected guest writes to NFS. Its watchdog must reset it before the guest starts here.
trap 'echo "failed: $BASH_COMMAND" >&2; berth ha status; berth vm show db; show_logs; touch /mnt/nfs/failed; sleep 20' ERR
is_protected() { [ "$(vm_field db '.status.conditions[] | select(.type == "Protected") | .status')" = True ]; }
is_placed_here() { [ "$(vm_field db .status.host)" = h1 ]; }
wait_for_second_server() {
    until [ -e "/srv/export/$1" ]; do
        [ ! -e /srv/export/failed ]
        sleep 1
    done
}

step 'a protected guest on the second host'
berth host add h2 | grep -o 'berth\.host[^ ]*' > /mnt/nfs/token
wait_for_second_server joined
for host in h1 h2; do
    wait_until sh -c "berth host show $host --output json | grep pc-q35"
done
berth pool create nfs --kind shared-directory --path /mnt/nfs/pool
# Its watchdog has 15 s, which emulated CPUs need.
berth ha enable --lease-time 60s
berth host cordon h1
berth volume create records --size 16MiB --class nfs
berth vm create db --image tiny --cpus 1 --memory 128MiB --performance standard --class nfs --volume records \
    --protection on --user-data /given/records.sh
berth host uncordon h1
guest_prints db 'synced 3 '
wait_until is_protected
berth ha explain db
worst_case=$(berth ha explain db --output json | jq '.worstCases[] | select(.proof == "Lease") | .totalMs / 1000 | ceil')
touch /mnt/nfs/protected
wait_for_second_server hung

step 'a failover'
wait_until is_placed_here
wait_until test -s "/run/libvirt/qemu/$(domain_of db).pid"
guest_prints db 'synced '
check_runs_as_on_a_server db
# This server has set all three times, because it serves the directory. The second one touched `alive` until it was reset.
hung_at=$(stat --format %Y /srv/export/hung)
reset_at=$(stat --format %Y /srv/export/alive)
started_at=$(stat --format %Y "/run/libvirt/qemu/$(domain_of db).pid")
echo "figure: reset after $((reset_at - hung_at)) s; QEMU started after $((started_at - hung_at)) s; worst case $worst_case s"
[ "$reset_at" -gt "$hung_at" ]
[ "$reset_at" -lt "$started_at" ]

step 'no acknowledged record is lost'
berth vm stop db --force
qemu-img convert -O raw "/mnt/nfs/pool/$(berth volume show records --output json | jq --raw-output .metadata.uid).qcow2" records.raw
tr -d '\0' < records.raw > stored
[ -s /srv/export/acknowledged ]
expect 'lost records' '' "$(grep -vxFf stored /srv/export/acknowledged || true)"
expect 'boots that wrote, one after the other' 2 "$(cut -d ' ' -f 2 stored | uniq | wc -l)"
