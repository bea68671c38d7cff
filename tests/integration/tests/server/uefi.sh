# The only step without KVM: the emulator of this server (seen with QEMU 10.0) fails an assertion when a guest of KVM writes
# the register CR8 while an interrupt is pending, as UEFI firmware does.
step 'UEFI with Secure Boot and a TPM'
remove_vm db
modprobe --remove kvm_amd
systemctl restart libvirtd berth-hostd
wait_until sh -c 'berth host show h1 | grep PreflightFailed'
cat > secure.sh <<'GUEST'
#!/bin/sh
dmesg | grep -q 'Secure boot enabled' && grep -q 2 /sys/class/tpm/tpm0/tpm_version_major && echo has Secure Boot and a TPM
GUEST
berth vm create secure --image tiny --cpus 1 --memory 384MiB --performance standard --firmware secure-boot --tpm --user-data secure.sh
check_is_confined secure
guest_prints secure 'has Secure Boot and a TPM'
step done
