//! Images that belong to one namespace.

use berth_model::image::{Image, ImageSpec};
use berth_model::storage::{ImportedImage, JobResult};
use berth_model::testing::{IMAGE_SIZE, digest, name};
use berth_state::storage::StorageCommand;
use berth_state::testing::create_image_command;

use super::volumes::{DATA_VOLUMES, data_volume};
use super::*;
use crate::json::Json as _;

const OF_SHOP: &str = "/apis/cdi.kubevirt.io/v1beta1/namespaces/shop/datavolumes";

impl Test {
    /// Downloads the DataVolume `golden` in `shop`, and returns the name of its image.
    async fn download_golden(&self) -> String {
        self.create(OF_SHOP, &data_volume("golden", &json!({"http": {"url": "http://files.example/a"}}))).await;
        let (view, spec) = (self.cluster(), ImageSpec { sha256: digest(7), virtual_size: IMAGE_SIZE });
        let (job, source_format) = (view.running_jobs().next().unwrap(), "raw".into());
        let image = ImportedImage { spec, source_sha256: spec.sha256, source_size: IMAGE_SIZE, source_format };
        let (job, host, result) = (job.meta.uid, job.host.unwrap(), JobResult::Imported(image));
        self.apply(StorageCommand::FinishJob { job, host, result }.into());
        self.settle().await;
        view.imported_image_names().next().unwrap().to_string()
    }
}

#[tokio::test(start_paused = true)]
async fn name_of_an_image_works_only_in_its_namespace() {
    let test = Test::new();
    let source = json!({"registry": {"url": format!("docker://berth.dev/images/{}", test.download_golden().await)}});
    for collection in [DATA_VOLUMES, OF_SHOP] {
        test.create(collection, &data_volume("copy", &source)).await;
    }
    test.settle().await;
    assert!(test.volume_named("copy").is_none());
    assert!(test.get(&format!("{DATA_VOLUMES}/copy")).await["status"].to_string().contains("has no image"));
    assert!(test.cluster().volume_by_name(&name("shop"), &name("copy")).is_some());
}

#[tokio::test(start_paused = true)]
async fn copy_from_another_namespace_can_be_a_cd() {
    let (test, mut web) = (Test::new(), vm("web"));
    let image = test.download_golden().await;
    test.create(DATA_VOLUMES, &data_volume("copy", &json!({"pvc": {"namespace": "shop", "name": "golden"}}))).await;
    let spec = &mut web["spec"]["template"]["spec"];
    spec["domain"]["devices"]["disks"].push(json!({"name": "cd", "cdrom": {}}));
    spec["volumes"].push(json!({"name": "cd", "dataVolume": {"name": "copy"}}));
    test.create(VMS, &web).await;
    assert_eq!(test.only_vm().spec.guest.media[0].name.as_str(), image);
}

#[tokio::test(start_paused = true)]
async fn clean_up_spares_an_image_of_release_0_1_with_the_label() {
    let (mut world, mut body) = (World::with_pools(), create_image_command("old", 9));
    let Body::CreateImage { labels, .. } = &mut body else { unreachable!() };
    labels.insert(Image::PRIVATE_LABEL.into(), "true".into());
    world.apply_ok(body);
    let test = Test::with(world);
    test.settle().await;
    assert!(test.cluster().images.contains_key("old"));
}
