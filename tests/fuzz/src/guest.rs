//! Fuzzes responses of the guest agent, and screenshots. The first byte of an input selects one of them.

use berth_hostd::access::{guest, screenshot_to_png};
use berth_model::testing::vm_uid;

pub(crate) fn take(bytes: &[u8]) {
    match bytes.split_first() {
        Some((0, shown)) => _ = screenshot_to_png(vm_uid(1), shown),
        // libvirt returns text.
        Some((_, answer)) => read(&String::from_utf8_lossy(answer)),
        None => {}
    }
}

/// Parses a response as the result of every command.
fn read(answer: &str) {
    let parsed = guest::return_value(answer);
    let _ = (
        guest::parse_interfaces(&parsed),
        guest::parse_filesystems(&parsed),
        guest::parse_users(&parsed),
        guest::parse_os_info(&parsed),
    );
    let _ = (guest::text_field(&parsed, "host-name"), guest::parse_exec_status(&parsed));
}
