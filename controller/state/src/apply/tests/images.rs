//! Refreshes of images, and what imports need of cluster and hosts.

use berth_model::image::{ImageRef, ImageSpec};
use berth_model::storage::{Checksum, ImageImport, ImageSource, ImportedImage, JobResult};
use berth_model::testing::{IMAGE_SIZE, digest, name, vm_spec};
use berth_model::vm::VmSpec;
use berth_model::{Bytes, Name};

use crate::storage::{NewObject, StorageCommand};
use crate::testing::World;
use crate::testing::storage::new_object;
use crate::{Body, Rejection};

fn import(job: &str, image: &str, checksum: Option<Checksum>, is_refresh: bool) -> Body {
    let request = ImageImport { source: ImageSource::Urls(vec!["http://a".into()]), checksum, secret: None };
    let image = NewObject { name: Name::with_dots(image).unwrap(), ..new_object(job) };
    StorageCommand::ImportImage { image, request, is_refresh }.into()
}

fn finish(world: &mut World, job: &str, content: u8) {
    let result = JobResult::Imported(ImportedImage {
        spec: ImageSpec { sha256: digest(content), virtual_size: IMAGE_SIZE },
        source_sha256: digest(content),
        source_size: IMAGE_SIZE,
        source_format: "raw".into(),
    });
    let (job, host) = (world.job(job).meta.uid, world.job(job).host.unwrap());
    world.apply_ok(StorageCommand::FinishJob { job, host, result }.into());
}

#[test]
fn refresh_replaces_the_file_only_when_it_succeeds() {
    let mut world = World::with_migrating_hosts();
    assert!(matches!(world.apply_rejected(import("early", "base", None, true)), Rejection::NotFound { .. }));
    world.apply_ok(import("first", "base", None, false));
    finish(&mut world, "first", 7);
    let first = world.cluster.images["base"].clone();
    let image = ImageRef { name: name("base"), sha256: digest(7), virtual_size: IMAGE_SIZE };
    world.add_vm(1, VmSpec { image, ..vm_spec(1, Bytes::mib(64)) });

    world.apply_ok(import("cancelled", "base", None, true));
    world.apply_rejected(import("rival", "base", Some(Checksum::Sha256("ab".into())), true));
    world.apply_ok(StorageCommand::CancelJob { job: new_object("cancelled").uid }.into());
    assert_eq!(world.cluster.images["base"], first);

    world.apply_ok(import("second", "base", None, true));
    finish(&mut world, "second", 8);
    let second = &world.cluster.images["base"];
    assert_eq!((second.meta.uid, second.spec.sha256), (first.meta.uid, digest(8)));
    assert!(matches!(world.apply_rejected(Body::DeleteImage { name: name("base") }), Rejection::ImageInUse { .. }));
}

#[test]
fn images_unknown_to_release_0_2_need_version_3() {
    let commands = [
        import("a", "a", None, false),
        import("a", "a", None, true),
        import("a", "a.1", None, false),
        import("a", "a", Some(Checksum::File("http://a/SUMS".into())), false),
    ];
    assert_eq!(commands.map(|command| command.required_cluster_version()), [2, 3, 3, 3]);
    let mut spec = vm_spec(1, Bytes::mib(64));
    spec.image.name = Name::with_dots("a.1").unwrap();
    assert!(spec.needs_hardware_support());
}
