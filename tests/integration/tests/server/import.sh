# Uses the pool on NFS of pools.sh.
step 'an OVA is exported, and imported into a shared pool'
# Its two vCPUs take all the threads that the server has for VMs.
remove_vm db
berth vm create original --image tiny --cpus 1 --memory 128MiB --performance standard
berth vm stop original --force
berth vm export original original.ova
berth vm delete original
berth vm import original.ova --name imported --class nfs --performance standard --wait-timeout 15m
check_runs_as_on_a_server imported
guest_prints imported 'login:'
remove_vm imported
