//! Reports whether the mirrored system of an appliance still has both disks.

use std::time::Duration;

use berth_host::agent::Input;
use berth_update::appliance::MIRROR_PROBLEM_FILE;

use crate::clock::now;
use crate::driver::Handle;
use crate::facts::condition;

const READ_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) async fn watch_mirror(handle: Handle) {
    loop {
        if let Ok(problem) = tokio::fs::read_to_string(MIRROR_PROBLEM_FILE).await {
            let is_complete = problem.is_empty();
            let (reason, message) =
                if is_complete { ("TwoDisks", "the system is on two disks".to_owned()) } else { ("OneDisk", problem) };
            handle
                .send(Input::Conditions(vec![condition("SystemMirrored", is_complete, reason, message, now().wall)]))
                .await;
        }
        tokio::time::sleep(READ_INTERVAL).await;
    }
}
