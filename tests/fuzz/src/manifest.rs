//! Fuzzes manifests, which `berth` converts to requests.

use berth_control::Caller;
use berth_controller::requests;
use berth_model::testing::operator_actor;

use crate::test_controller::{new_controller, run};

/// Maximum number of documents in a manifest that are executed.
const MOST: usize = 4;

pub(crate) fn take(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let Ok(requested) = berth_cli::read_manifest("web.yaml", text) else { return };
    let controller = new_controller();
    let caller = Caller { actor: operator_actor(), request: None };
    for request in requested.into_iter().take(MOST) {
        if let Ok(requested) = requests::create_vm(request) {
            let _ = run(controller.control.create_vm(&caller, &requested));
        }
    }
}
