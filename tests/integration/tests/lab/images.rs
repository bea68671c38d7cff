//! Hosts verify the digest of image files before they use them.

use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use berth_integration::{World, idle_image, print_duration, request, wait_until};
use berth_proto::v1;
use berth_proto::v1::image_on_host::Found;

use crate::{DOMAIN_CHANGE_TIMEOUT, status};

/// Timeout for a daemon to notice changed files; longer than the interval of its scans.
const IMAGE_SCAN_TIMEOUT: Duration = Duration::from_secs(30);

/// Copies a file and changes one byte in the middle, far behind the header.
fn copy_with_changed_byte(from: &Path, to: &Path) {
    std::fs::copy(from, to).unwrap();
    let file = std::fs::OpenOptions::new().read(true).write(true).open(to).unwrap();
    let at = file.metadata().unwrap().len() / 2;
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[!byte[0]], at).unwrap();
}

async fn wait_for_refusal_reason(world: &World, vm: &str, host: &str, part: &str) {
    let api = world.api("c1");
    let holds = |vm: Option<&v1::Vm>| {
        let refusals = vm.and_then(|vm| vm.unplaced.as_ref()).map(|unplaced| unplaced.refusals.as_slice());
        refusals.unwrap_or_default().iter().any(|refusal| refusal.host == host && refusal.why.contains(part))
    };
    api.wait_for_vm(vm, &format!("waits because {host} {part}"), IMAGE_SCAN_TIMEOUT, holds).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn altered_or_missing_image_file_is_never_used() {
    let world = World::up(2).await;
    let (api, cli, image) = (world.api("c1"), world.cli(), idle_image());
    let file = |host: &str| world.host(host).path("images").join(&image.sha256);
    for host in world.hosts() {
        world.stop(&host);
    }
    copy_with_changed_byte(&image.path, &file("h1"));
    std::fs::copy(&image.path, file("h2")).unwrap();
    for host in world.hosts() {
        world.start(&host);
    }
    let path = image.path.display().to_string();
    // An upload may go to h1, and would replace its file with a correct one.
    cli.run_ok(&["image", "create", "tiny", "--file", &path, "--no-upload"]).await;

    // The status of the host and of the image show the rejected file.
    world.wait_for_verified_image("h2", &image.sha256).await;
    let (reason, _) = wait_until("h1 has rejected the altered file", IMAGE_SCAN_TIMEOUT, async || {
        match world.image_check_result("h1", &image.sha256).await? {
            Found::Refused(reason) => Ok(reason),
            Found::VerifiedVirtualSizeBytes(_) => panic!("h1 accepted an altered file"),
        }
    })
    .await;
    assert!(reason.contains("SHA-256"), "{reason}");
    let shown = cli.run_ok(&["image", "show", "tiny"]).await;
    assert!(shown.contains("h1") && shown.contains("SHA-256"), "{shown}");

    // VMs are placed only where the image is verified. A VM that does not fit there waits.
    api.send_ok(request::create_sized_vm("good", 2, 128)).await;
    let (good, _) = api.wait_for_phase("good", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    assert_eq!(status(&good).host_name, "h2");
    api.send_ok(request::create_sized_vm("waits", 2, 128)).await;
    wait_for_refusal_reason(&world, "waits", "h1", "rejected the image's file").await;
    wait_for_refusal_reason(&world, "waits", "h2", "CPU threads").await;
    assert_eq!(world.host("h1").domain_names(), Vec::<String>::new());

    // Without the altered file, the host fetches a correct one.
    let removed_at = Instant::now();
    std::fs::remove_file(file("h1")).unwrap();
    let (placed, _) =
        api.wait_for_phase("waits", v1::VmPhase::Running, IMAGE_SCAN_TIMEOUT + DOMAIN_CHANGE_TIMEOUT).await;
    print_duration("a VM is running after the altered file was removed", removed_at.elapsed());
    assert_eq!(status(&placed).host_name, "h1");
    world.assert_identical_lists().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_create_uploads_the_missing_file() {
    let world = World::up_with_empty_machines(1, 0, 1).await;
    let (cli, file) = (world.cli(), tempfile::NamedTempFile::new().unwrap());
    // The smallest file that is taken for an ISO image.
    file.as_file().set_len(65_536).unwrap();
    file.as_file().write_all_at(b"\x01CD001\x01", 32_768).unwrap();
    let create = ["image", "create", "cd", "--file", file.path().to_str().unwrap()];
    let registered = cli.run_json(&[&create[..], &["--no-upload"]].concat()).await;

    assert_eq!(cli.run_ok(&create).await, "uploaded the file of image cd\n");
    world.wait_for_verified_image("h1", registered["spec"]["sha256"].as_str().unwrap()).await;
    let images = cli.run_json(&["image", "list"]).await;
    assert_eq!(images["items"].as_array().unwrap().len(), 1, "{images:#}");
    cli.run(&create).await.assert_failed(1, "BE-2001");
}
