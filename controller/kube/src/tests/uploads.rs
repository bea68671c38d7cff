//! Uploads, in the steps of `virtctl image-upload`.

use berth_model::storage::{ImportedImage, JobResult};
use berth_state::storage::StorageCommand;

use super::volumes::{CLAIMS, DATA_VOLUMES, blank, data_volume};
use super::*;

const TOKENS: &str = "/apis/upload.cdi.kubevirt.io/v1beta1/namespaces/default/uploadtokenrequests";
const UPLOAD: &str = "POST /v1beta1/upload-async application/octet-stream";

async fn token(test: &Test, volume: &str) -> String {
    let answer = test.create(TOKENS, &json!({"spec": {"pvcName": volume}})).await;
    answer["status"]["token"].as_str().unwrap().to_owned()
}

async fn client(test: &Test, token: &str) -> Option<Client> {
    test.inner.api.service_account(token, String::new()).await.unwrap()
}

/// Sends a request with a new token. The host ends the import that it starts with this result.
async fn send(test: &Test, volume: &str, line: &str, result: Option<JobResult>) -> u16 {
    let (client, file) = (client(test, &token(test, volume).await).await, vec![7; 3 << 19]);
    let host = async {
        test.settle().await;
        let view = test.cluster();
        if let Some((job, result)) = view.running_jobs().next().zip(result) {
            test.apply(StorageCommand::FinishJob { job: job.meta.uid, host: job.host.unwrap(), result }.into());
        }
    };
    tokio::join!(test.inner.request(client, line, &file), host).0.unwrap().status().as_u16()
}

fn imported(test: &Test, size: u64) -> JobResult {
    let mut spec = test.cluster().images["tiny"].spec;
    spec.virtual_size = berth_model::Bytes(size);
    let (source_sha256, source_size) = (spec.sha256, spec.virtual_size);
    JobResult::Imported(ImportedImage { spec, source_sha256, source_size, source_format: "raw".into() })
}

#[tokio::test(start_paused = true)]
async fn upload_can_be_repeated_until_it_fits() {
    let test = Test::new();
    let created = test.create(DATA_VOLUMES, &data_volume("disk", &json!({"upload": {}}))).await;
    assert_eq!(created["status"]["phase"], "UploadReady");
    let phase = async || {
        test.get(&format!("{CLAIMS}/disk")).await["metadata"]["annotations"]["cdi.kubevirt.io/storage.pod.phase"]
            .clone()
    };
    assert_eq!(send(&test, "disk", "HEAD /v1beta1/upload-async", None).await, 200);
    for result in [JobResult::Failed { message: "it is damaged".into() }, imported(&test, 2 << 30)] {
        assert_eq!(send(&test, "disk", UPLOAD, Some(result)).await, 400);
        assert_eq!(phase().await, "Running");
    }
    assert_eq!(send(&test, "disk", UPLOAD, Some(imported(&test, 1 << 20))).await, 200);
    assert_eq!(phase().await, "Succeeded");
    let volume = test.volume_named("disk").unwrap();
    assert!(!volume.required_image().unwrap().name.as_str().contains(volume.meta.uid.as_str()));
    assert_eq!(send(&test, "disk", UPLOAD, None).await, 409);
}

#[tokio::test(start_paused = true)]
async fn upload_token_permits_one_upload_for_a_while() {
    let test = Test::new();
    test.create(DATA_VOLUMES, &blank("data")).await;
    assert_eq!(send(&test, "data", UPLOAD, None).await, 409);
    assert_eq!(send(&test, "data", &format!("GET {SECRETS}"), None).await, 403);
    let (one, other) = (token(&test, "one").await, token(&test, "other").await);
    let mixed = format!("{}.{}", one.rsplit_once('.').unwrap().0, other.rsplit_once('.').unwrap().1);
    assert!(client(&test, &one).await.is_some() && client(&test, &mixed).await.is_none());
    let control = &test.inner.controller.control;
    let later = control.now().plus(berth_model::Millis::seconds(300));
    assert!(crate::upload::UploadToken::verify(&one, control.seal(), later).is_none());
}

#[tokio::test(start_paused = true)]
async fn only_a_new_claim_waits_for_an_upload() {
    let test = Test::new();
    let mut claim = json!({"metadata": {"annotations": {"cdi.kubevirt.io/storage.upload.target": ""}}});
    test.create(DATA_VOLUMES, &blank("data")).await;
    test.refused(422, &format!("PATCH {CLAIMS}/data {MERGE}"), &claim).await;
    claim["metadata"]["name"] = "disk".into();
    claim["spec"] = json!({"resources": {"requests": {"storage": "1Gi"}}});
    assert_eq!(
        test.create(CLAIMS, &claim).await["metadata"]["annotations"]["cdi.kubevirt.io/storage.pod.ready"],
        "true"
    );
    let deletion = async {
        test.settle().await;
        test.settle().await;
        test.delete(&format!("{CLAIMS}/disk")).await;
    };
    assert_eq!(tokio::join!(send(&test, "disk", UPLOAD, None), deletion).0, 409);
    assert_eq!(test.cluster().running_jobs().count(), 0);
}
