//! Two hosts want one volume in a shared pool (invariant: One writer per volume). Three things protect it: the
//! replicated state, the start lease, and QEMU's lock on the file. Each is tested while the others have no effect.

use berth_integration::{World, request, wait_until};
use berth_proto::v1;

use super::{berth, create_shared_pool, create_vm, wait_for_output};
use crate::{DOMAIN_CHANGE_TIMEOUT, uid};

#[tokio::test(flavor = "multi_thread")]
async fn each_protection_alone_keeps_one_writer() {
    let world = &World::up(2).await;
    world.add_idle_image().await;
    create_shared_pool(world, "shared", "shared-directory").await;
    berth(world, "volume create data --size 16MiB --class shared").await;

    // The state: no QEMU runs, so none holds a lock, and both hosts have a lease.
    for host in ["h1", "h2"] {
        berth(world, &format!("{} --run-strategy halted", create_vm(&format!("on-{host}"), host))).await;
    }
    let (c1, c2) = (world.api("c1"), world.api("c2"));
    let answers = tokio::join!(
        c1.send(request::attach_volume("on-h1", "data")),
        c2.send(request::attach_volume("on-h2", "data"))
    );
    let (first, second) = match answers {
        (Ok(_), Err(_)) => ("h1", "h2"),
        (Err(_), Ok(_)) => ("h2", "h1"),
        other => panic!("exactly one VM must get the volume: {other:?}"),
    };
    let (old, new) = (format!("on-{first}"), format!("on-{second}"));
    berth(world, &format!("vm start {old}")).await;
    let old_uid = uid(&c1.vm(&old).await.unwrap());
    let qemu = world.host(first).vm_domain(&old_uid);

    // QEMU's lock: an operator wrongly confirms that the host is dead, so the state gives the volume away.
    world.lab().disconnect(first).unwrap();
    wait_for_output(world, &format!("host show {first}"), "Suspect").await;
    berth(world, &format!("host confirm-dead {first} --yes-i-am-sure {first}")).await;
    for line in [format!("vm disk detach {old} data"), format!("vm disk attach {new} data"), format!("vm start {new}")]
    {
        berth(world, &format!("{line} --no-wait")).await;
    }
    wait_for_output(world, &format!("vm show {new}"), "lock").await;
    assert!(qemu.is_running());

    // The lease: the lock ends with the first QEMU, whose host still believes that it has the volume.
    wait_until("the first host has lost its session", DOMAIN_CHANGE_TIMEOUT, async || {
        let log = std::fs::read_to_string(world.lab().log_path(first).unwrap()).unwrap();
        if log.contains("did not answer 3 heartbeats") { Ok(()) } else { Err(log) }
    })
    .await;
    qemu.kill9();
    c1.wait_for_phase(&new, v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT * 2).await;
    berth(world, &format!("vm stop {new} --force")).await;
    world.lab().reconnect(first).unwrap();
    wait_for_output(world, &format!("host show {first}"), "Alive").await;
    let log = world.lab().exec_in(first, &["cat", &format!("/var/log/libvirt/qemu/berth-{old_uid}.log")]).unwrap();
    let starts_with_volume = log.split("starting up").filter(|start| start.contains("/shared/")).count();
    assert_eq!(starts_with_volume, 1, "{log}");
}
