step 'the guest of the template high'
guest_prints fast 'eth0 has 10.128.0.'
guest_prints fast 'virtio-blk queues: 2'
remove_vm fast

step 'the template density, at the limit of native AIO'
cat /proc/sys/fs/aio-nr > /proc/sys/fs/aio-max-nr
findings=$(berth preflight 2>&1 || true)
grep 'fs.aio-max-nr' <<< "$findings"
berth vm create small --image tiny --cpus 1 --memory 128MiB --performance density
vm_field small '.status.observed.degraded[]' | grep fs.aio-max-nr
echo 1048576 > /proc/sys/fs/aio-max-nr
berth vm stop small --force
berth vm start small
check_runs_as_on_a_server small
remove_vm small
