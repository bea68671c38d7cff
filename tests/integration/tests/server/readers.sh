# The readers of backups work within their unit, and a confined QEMU reaches them.
step 'a VM starts from its backup'
mkdir -p /srv/backups files
berth pool create backups --kind backup-directory --path /srv/backups
echo 'from the backup' > files/note
mke2fs -q -t ext4 -d files files.raw 16M
qemu-img convert -O qcow2 files.raw files.qcow2
berth image create files --file files.qcow2
berth volume create files --image files
berth vm create origin --image tiny --cpus 1 --memory 128MiB --performance standard --volume files
berth vm stop origin --force
berth backup create whole --vm origin --pool backups
berth backup restore whole --name again --instant
wait_until sh -c 'berth vm list | grep "again .*Running"'
check_is_confined again
wait_until sh -c '! ls /var/lib/berth/volumes/*.unfilled'
guest_prints again login:

step 'its memory is saved and restored'
berth snapshot create asleep --vm again --with-memory
berth vm stop again --force
berth snapshot restore asleep --yes
berth vm start again
echo root | berth vm console again --input - --until '~# ' --timeout 1m > /dev/null
remove_vm again

step 'a file comes from the backup'
berth backup files whole
berth backup download whole /note note
cmp note files/note
