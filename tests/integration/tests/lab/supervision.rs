//! A daemon that loses one of its tasks ends, instead of looking healthy.

use berth_integration::{World, wait_until};

use crate::DOMAIN_CHANGE_TIMEOUT;

#[tokio::test(flavor = "multi_thread")]
async fn daemon_ends_when_one_of_its_tasks_panics() {
    let world = World::up_with_empty_machines(1, 0, 1).await;
    let lab = world.lab();
    for (process, tasks) in
        [("h1", ["agent", "ledger", "networks"]), ("c1", ["leader", "access log", "leadership of the log"])]
    {
        world.stop(process);
        for task in tasks {
            // It may end before the lab has seen it start.
            drop(lab.start_with_env(process, &[("BERTH_TEST_FAILING_TASK", task)]));
            wait_until(&format!("{process} has ended without {task}"), DOMAIN_CHANGE_TIMEOUT, async || {
                let log = std::fs::read_to_string(lab.log_path(process).unwrap()).unwrap();
                let has_ended = lab.pid(process).unwrap().is_none();
                if has_ended && log.contains(&format!("BE-9001: the task {task:?} panicked")) {
                    Ok(())
                } else {
                    Err(log)
                }
            })
            .await;
        }
    }
}
