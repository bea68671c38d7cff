//! Updates with the real duties. `./x sim rollout` runs the first story with 1,000 hosts.

use berth_sim::rollout;

#[test]
fn rollout_ends_or_names_what_it_waits_for() {
    rollout::rollout_under_faults(12, 1);
}

#[test]
fn broken_version_reaches_one_machine_after_its_delay() {
    rollout::late_and_broken_version(1);
}

#[test]
fn withdrawn_version_is_stopped_and_taken_back() {
    rollout::withdrawn_version(1);
}

#[test]
fn vms_on_an_old_qemu_are_renewed_or_have_a_reason() {
    rollout::renewal(1);
}

/// `./x sim years` runs three years. With this seed, the first deletion meets a backup of its VM.
#[test]
fn backups_of_replaced_vms_do_not_pile_up() {
    let months = rollout::years::run(2, 2);
    assert!(months[1]["backups"] < months[0]["backups"] * 12 / 10, "{months:?}");
}
