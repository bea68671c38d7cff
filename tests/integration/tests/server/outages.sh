# The NFS server hangs for all hosts and for one, and revokes locks; a thin volume of $thin_gib GiB migrates; the cluster shuts down.
trap 'echo "failed: $BASH_COMMAND" >&2; berth vm list; berth ha status; berth migration list; berth vm events db || true; show_logs; nft delete table cut; touch /srv/export/failed; sleep 60' ERR
cut_off() { nft "add table cut; add chain cut in { type filter hook input priority 0; ip saddr $1 tcp dport 2049 drop; }"; }
runs_on() { [ "$(vm_field "$1" '.status.host + " " + .status.phase')" = "$2 Running" ]; }
status_says() { [[ $(berth ha status) == *"$1"* ]]; }
status_lacks() { ! status_says "$1"; }
db_writes() { berth vm console db --new --until 'synced ' --timeout 5m > /dev/null; }
db_says() { [[ $(berth vm show db --output json) == *"$1"* ]]; }
revoke_locks() { echo expire > "$(dirname "$(grep -l 'address: "10.0.0.1:' /proc/fs/nfsd/clients/*/info)")/ctl"; }
count_renewals() { journalctl --unit berth-hostd | grep 'took the locks again' | grep -c "$disk" || true; }
has_renewed_again() { [ "$(count_renewals)" -gt "$renewals" ]; }
count_refusals() { journalctl --unit berth-hostd | grep -c 'opened it for writing since'; }
has_refused_again() { [ "$(count_refusals)" -gt "$refusals" ]; }
small=(--cpus 1 --memory 128MiB --performance density --grace 1s)

step 'guests on the second host'
berth host add h2 | grep -o 'berth\.host[^ ]*' > /mnt/nfs/token
for host in h1 h2; do
    wait_until sh -c "berth host show $host --output json | grep pc-q35"
done
berth pool create nfs --kind shared-directory --path /mnt/nfs/pool
berth pool create nfs3 --kind shared-directory --path /mnt/nfs3
berth pool create thin --kind lvm-thin --thin-pool group/thin --overcommit 10000%
berth ha enable --mode bmc --pool-wait 40s
berth host cordon h1
# Only one guest boots, because each takes minutes.
# The boot sector of the others only halts.
{ printf '\xfa\xf4'; head -c 508 /dev/zero; printf '\x55\xaa'; } > empty.raw
truncate -s 1M empty.raw
berth image create empty --file empty.raw
berth volume create records --size 16MiB --class nfs
berth vm create old --image empty "${small[@]}" --class nfs3 --protection on
berth vm create local --image empty "${small[@]}"
berth vm create db --image tiny "${small[@]}" --class nfs --volume records --protection on --user-data /given/records.sh
berth host uncordon h1
expect 'protection on NFS 3' LocksOutliveHost "$(vm_field old '.status.conditions[] | select(.type == "Protected") | .reason')"
berth ha explain db | grep 'NFS server releases'
guest_prints db 'synced 3 '

step 'the server hangs for all, and returns to the second host later than the wait for a pool'
cut_off 10.0.0.0/24
wait_until status_says 'nor can any other host'
sleep 45
nft 'flush chain cut in; add rule cut in ip saddr 10.0.0.2 tcp dport 2049 drop'
wait_until status_says 'it leaves after 40 s'
sleep 50
nft delete table cut
wait_until status_lacks 'cannot use pool'
db_writes
wait_until runs_on db h2

step 'the server hangs for the second host'
cut_off 10.0.0.2
cut_at=$SECONDS
wait_until status_says 'h2 cannot use pool nfs3'
berth vm restart local --force
berth vm list
wait_until runs_on db h1
echo "figure: the guest ran on the other host $((SECONDS - cut_at)) s after the cut"
berth vm restart local --force
expect 'host of the guest on NFS 3' h2 "$(vm_field old .status.host)"
guest_prints db 'synced '
nft delete table cut
wait_until sh -c "[ \"\$(berth host show h2 --output json | jq '.status.evictions | length')\" = 0 ]"
db_writes
disk=/mnt/nfs/pool/$(berth volume show records --output json | jq --raw-output .metadata.uid).qcow2
on_server=/srv/export/${disk#/mnt/nfs/}
expect 'owner of the disk' "$(stat --format %u "/proc/$(qemu_of db)")" "$(stat --format %u "$on_server")"

step 'a former host gives the disk back to root'
chown root "$on_server"
wait_until sh -c "[ \$(stat --format %u '$on_server') != 0 ]"
db_writes

step 'the server revokes the locks'
renewals=$(count_renewals)
revoke_locks
wait_until has_renewed_again
db_writes
refused 'Failed to get shared "write" lock' qemu-img info "$on_server"

step 'another program writes while the locks are revoked'
berth vm pause db
revoke_locks
qemu-io --format raw --cmd 'sleep 3600000' "$on_server" &
writer=$!
wait_until grep -rq ' 100 101$' "/proc/$writer/fdinfo"
berth vm resume db --no-wait
wait_until db_says 'lost its NFS locks'
kill "$writer"
wait "$writer" || true
refusals=$(count_refusals)
wait_until has_refused_again
expect 'phase of the guest' Paused "$(vm_field db .status.phase)"
berth vm stop db --force
qemu-img convert -O raw "$disk" records.raw
expect 'boots that wrote, one after the other' 2 "$(tr -d '\0' < records.raw | cut -d ' ' -f 2 | uniq | wc -l)"
berth vm stop old --force

# create_thin_vm NAME GIB
create_thin_vm() {
    berth host cordon h2
    berth volume create "$1" --size "$2GiB" --class thin
    berth vm create "$1" --image empty "${small[@]}" --volume "$1"
    berth host uncordon h2
    dd if=/dev/urandom of="$(echo /dev/group/berth-*)" bs=1M seek=1000 count=20 iflag=fullblock oflag=direct
    content=$(thin_content)
}
target_has_content() { [ "$(cat /srv/export/content)" = "$content" ]; }

step 'a thin volume begins to migrate into a far smaller pool'
berth ha disable
touch /mnt/nfs/migrating
create_thin_vm large 500
berth vm migrate large --to h2 --no-wait
wait_until target_has_content
berth migration list | grep Copying
remove_vm large
berth volume delete large
wait_until sh -c '! ls /dev/group/berth-*'

step 'a thin volume migrates'
create_thin_vm whole "$thin_gib"
berth vm migrate whole --to h2 --wait-timeout "$((thin_gib + 10))m"
rm /mnt/nfs/content
wait_until target_has_content
touch /mnt/nfs/migrated
wait_until test -e /srv/export/done
echo "figure: use of both thin pools in percent, and checksum of the data:$content"

step 'the cluster shuts down'
umount --lazy /mnt/nfs /mnt/nfs3
berth cluster shutdown --yes
echo 'waiting until this machine has shut down'
exec > /dev/null 2>&1
sleep infinity
