#!/bin/bash
# The start of every script for a reference server: the address that the manual uses, and its own checks.
set -eEuo pipefail
# Packages may start services, other than while the image was made.
rm -f /usr/sbin/policy-rc.d
ip address add 10.0.0.1/32 dev lo
ln -s /given/*.deb /root
cd /root
echo 128 > /proc/sys/vm/nr_hugepages
trap 'echo "failed: $BASH_COMMAND" >&2; show_logs' ERR

show_logs() {
    # A script that waits for a VM asks its guest agent every second.
    journalctl --no-pager --output cat --unit 'berth-*' --unit libvirtd | sed '/getting information from the guest/d' | tail --lines 60
    dmesg | sed -n '/DENIED/p; /NFS/p'
    tail /var/log/berth/consoles/*/* || true
    grep --before-context 3 'reason=crashed' /var/log/libvirt/qemu/*.log || true
    systemctl --no-pager --failed
} >&2

# On emulated CPUs, a controller can need more than the usual 30 s for an answer, and a VM more than 5 min to start.
berth() {
    [ "$1 ${2:-}" != "vm create" ] || set -- "$@" --wait-timeout 15m
    command berth --timeout 5m "$@"
}

domain_of() { echo "berth-$(vm_field "$1" .metadata.uid)"; }
qemu_of() { cat "/run/libvirt/qemu/$(domain_of "$1").pid"; }
# Berth gives the disks of such a QEMU no IOThread (decision 53).
has_old_qemu() { [[ $(qemu-system-x86_64 --version) == *'version 7.'* ]]; }

remove_vm() {
    berth vm stop "$1" --force
    berth vm delete "$1"
}

# QEMU runs as a user of its own, and AppArmor confines it.
check_qemu_is_confined() {
    [ "$(awk '/^Uid:/ { print $2 }' "/proc/$1/status")" -ge 2100000000 ]
    grep '^libvirt-.* (enforce)$' "/proc/$1/attr/current"
}

check_is_confined() { check_qemu_is_confined "$(qemu_of "$1")"; }

# The VM is confined, runs with KVM, and has all that it was defined with.
check_runs_as_on_a_server() {
    check_is_confined "$1"
    expect Accelerated True "$(vm_field "$1" '.status.conditions[] | select(.type == "Accelerated") | .status')"
    expect 'what is degraded' null "$(vm_field "$1" .status.observed.degraded)"
    [ -n "$(find "/proc/$(qemu_of "$1")/fd" -lname anon_inode:kvm-vcpu:0)" ]
}
