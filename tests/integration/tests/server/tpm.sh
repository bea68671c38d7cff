step 'a TPM'
printf '#!/bin/sh\ngrep -q 2 /sys/class/tpm/tpm0/tpm_version_major && echo has a TPM\n' > tpm.sh
berth vm create trusted --image tiny --cpus 1 --memory 128MiB --performance standard --tpm --user-data tpm.sh
check_runs_as_on_a_server trusted
guest_prints trusted 'has a TPM'

step 'a restored snapshot brings back the state of the TPM'
berth vm stop trusted --force
berth snapshot create with-tpm --vm trusted
echo damaged > "/var/lib/libvirt/swtpm/$(virsh domuuid "$(domain_of trusted)")/tpm2/tpm2-00.permall"
berth snapshot restore with-tpm --yes
berth vm start trusted
check_runs_as_on_a_server trusted
remove_vm trusted
