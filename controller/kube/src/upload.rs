//! Receives disk images from `virtctl image-upload`, at the paths of the upload proxy of KubeVirt's importer.
//!
//! The client first asks for a token, which permits nothing but the upload of one volume. Nothing is stored for it. The
//! data goes on to the host of an import, part by part.

use std::fmt;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use berth_control::Seal;
use berth_control::storage::{UploadStage, upload_stage};
use berth_model::access::Right;
use berth_model::kube::KubeObject;
use berth_model::vm::VmSpec;
use berth_model::{Actor, Millis, Name, Timestamp, Uid};
use berth_state::Cluster;
use bytes::BytesMut;
use http::Method;
use http::header::{CONTENT_LENGTH, HOST};
use http::request::Parts;
use http_body_util::BodyExt as _;
use ring::digest::{SHA256, digest};
use ring::hmac;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use crate::json::Json as _;
use crate::reconcile::snapshot::cancel_job;
use crate::reconcile::upload;
use crate::route::decode_unstored;
use crate::show::volume::{CLONING, awaits_upload};
use crate::status::{Result, Status};
use crate::translate::volume::parse_claim_name;
use crate::wire::request::{Call, Target};
use crate::wire::response::{self, Response};
use crate::{Api, RequestBody};

const TOKEN_PREFIX: &str = "upload.";
/// As in KubeVirt. An upload that has begun may take longer.
const TOKEN_LIFETIME: Millis = Millis::seconds(300);
/// Half of what a host takes at a time.
const PART_BYTES: usize = 1 << 20;
/// How long the client may send nothing, and how long the host may take to learn of its task or to restart.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a token permits.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UploadToken {
    pub(crate) actor: Actor,
    project: Name,
    volume: Name,
    issued_at: Timestamp,
    /// Release 0.3 has left it out.
    #[serde(default)]
    issued_in: berth_model::Revision,
}

/// All controllers derive the same one from the sealing key.
fn signing_key(seal: &dyn Seal) -> hmac::Key {
    let purpose = digest(&SHA256, b"upload tokens");
    hmac::Key::new(hmac::HMAC_SHA256, &seal.keyed_hash(purpose.as_ref().try_into().expect("SHA-256 has 32 bytes")))
}

impl UploadToken {
    fn sign(&self, seal: &dyn Seal) -> String {
        let claims = serde_json::to_vec(self).expect("plain values can be encoded");
        let signature = BASE64_URL_SAFE_NO_PAD.encode(hmac::sign(&signing_key(seal), &claims));
        format!("{TOKEN_PREFIX}{}.{signature}", BASE64_URL_SAFE_NO_PAD.encode(claims))
    }

    /// None unless a controller has signed it, and it has not expired.
    pub(crate) fn verify(text: &str, seal: &dyn Seal, now: Timestamp) -> Option<Self> {
        let (claims, signature) = text.strip_prefix(TOKEN_PREFIX)?.split_once('.')?;
        let [claims, signature] = [claims, signature].map(|part| BASE64_URL_SAFE_NO_PAD.decode(part).ok());
        hmac::verify(&signing_key(seal), claims.as_ref()?, &signature?).ok()?;
        serde_json::from_slice::<Self>(&claims?).ok().filter(|token| now.distance(token.issued_at) < TOKEN_LIFETIME)
    }

    fn find(&self, view: &Cluster) -> Result<std::sync::Arc<KubeObject>> {
        // This also tells a later project with the same name apart.
        let issued = berth_model::Moment { time: self.issued_at, revision: self.issued_in };
        if !view.may_read_history(&self.actor, Right::VolumeCreate, &self.project, issued) {
            return Err(Status::new(403, format!("an upload requires the right {}", Right::VolumeCreate)));
        }
        upload::find(view, &self.project, &self.volume)
    }
}

fn bad_body(problem: impl fmt::Display) -> Status {
    Status::bad_request(format!("cannot read the upload: {problem}"))
}

fn replaced() -> Status {
    Status::new(409, "another upload has replaced this one, or its volume was deleted")
}

impl Api {
    /// The proxy is this API, at the address by which the client has reached it.
    pub(crate) async fn upload_config(&self, call: &Call, target: &Target) -> Result<Response> {
        self.authorise(&*self.view_since(None).await?, call, target, "get")?;
        if target.name != "config" {
            return Err(target.not_found());
        }
        let mut config = json!({
            "apiVersion": target.resource.api_version(), "kind": target.resource.kind(),
            "metadata": {"name": target.name}, "spec": {}, "status": {},
        });
        let host = call.headers.get(HOST).and_then(|host| host.to_str().ok());
        config["status"].set("uploadProxyURL", host.map(|host| format!("https://{host}")));
        Ok(response::json(200, &config))
    }

    /// The volume need not exist yet.
    pub(crate) async fn create_upload_token(&self, call: &Call, target: &Target) -> Result<Response> {
        self.authorise(&*self.view_since(None).await?, call, target, "create")?;
        let mut request = decode_unstored(call, &target.resource.api_version(), target.resource.kind())?;
        let token = UploadToken {
            actor: call.client.actor.clone(),
            project: target.namespace.clone().unwrap_or_else(Name::default_project),
            volume: parse_claim_name(request["spec"]["pvcName"].text(), "spec.pvcName")?,
            issued_at: self.control.now(),
            issued_in: self.control.applied_state().revision,
        };
        request["status"] = json!({"token": token.sign(self.control.seal())});
        Ok(response::json(201, &request))
    }

    /// Answers any request with an upload token. Both paths answer only when the image is checked, because virtctl
    /// would not notice a later failure.
    pub(crate) async fn upload(&self, token: &UploadToken, request: &Parts, body: RequestBody) -> Result<Response> {
        let ok = || Ok(response::bytes(200, "text/plain", ""));
        if !["/v1beta1/upload", "/v1beta1/upload-async"].contains(&request.uri.path()) {
            return Err(Status::new(403, "an upload token permits only an upload"));
        }
        match request.method {
            Method::POST => {}
            Method::HEAD => return token.find(&*self.view_since(None).await?).and_then(|_| ok()),
            _ => return Err(Status::new(405, "an upload needs the method POST")),
        }
        let size = request.headers.get(CONTENT_LENGTH).and_then(|size| size.to_str().ok()?.parse().ok());
        let size = size.filter(|size| (1..=VmSpec::MAX_DISK_SIZE.0).contains(size));
        let size = size.ok_or_else(|| bad_body(format!("Content-Length must be 1 to {}", VmSpec::MAX_DISK_SIZE.0)))?;
        let started = self.transact(false, |draft| {
            let stored = token.find(draft.view())?;
            Ok((upload::start(draft, &stored, berth_model::Bytes(size))?, stored))
        });
        let (job, stored) = started.await?.value;
        // A task of its own, so that the job is also cancelled if the request is dropped with its connection.
        let api = self.clone();
        let receiving = tokio::spawn(async move {
            let result = api.receive(job, size, body).await;
            if result.is_err() {
                api.transact(false, |draft| cancel_job(draft, job)).await?;
            }
            result
        });
        let finishing = async {
            receiving.await.map_err(|_| Status::new(500, "the upload panicked"))??;
            self.wait_for_volume(job, &stored).await
        };
        let finished = self.shutdown.run_until_cancelled(finishing).await;
        finished.unwrap_or_else(|| Err(Status::new(503, "the controller is shutting down"))).and_then(|()| ok())
    }

    async fn receive(&self, job: Uid, size: u64, mut body: RequestBody) -> Result<()> {
        let (mut sent, mut buffer) = (0, BytesMut::new());
        while sent < size {
            if buffer.len() < PART_BYTES && sent + (buffer.len() as u64) < size {
                let frame = timeout(STALL_TIMEOUT, body.frame()).await.map_err(|_| bad_body("no data arrives"))?;
                let frame = frame.ok_or_else(|| bad_body("it is shorter than its Content-Length"))?;
                buffer.extend_from_slice(&frame.map_err(bad_body)?.into_data().unwrap_or_default());
            } else {
                let part = buffer.split_to(buffer.len().min(PART_BYTES));
                self.send_part(job, sent, &part).await?;
                sent += part.len() as u64;
            }
        }
        Ok(())
    }

    async fn send_part(&self, job: Uid, offset: u64, part: &[u8]) -> Result<()> {
        let deadline = Instant::now() + STALL_TIMEOUT;
        loop {
            let view = self.control.applied_state();
            let host = match view.storage.jobs.get(&job).and_then(|job| upload_stage(&view, job)) {
                Some(UploadStage::Receiving(host)) => host,
                Some(UploadStage::Complete(_)) => return Ok(()),
                Some(UploadStage::Failed(message)) => return Err(Status::bad_request(message)),
                None => return Err(replaced()),
            };
            match self.guests.write_upload(host, job, offset, part.to_vec()).await {
                Ok(received) if received == offset + part.len() as u64 => return Ok(()),
                Ok(_) => {
                    return Err(Status::new(503, format!("host {} has lost a part of the upload", host.meta.name)));
                }
                Err(status) if status.code == 503 && Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                Err(status) => return Err(status),
            }
        }
    }

    /// Waits until the leader has seen the end of the job.
    async fn wait_for_volume(&self, job: Uid, object: &KubeObject) -> Result<()> {
        loop {
            let view = self.control.applied_state();
            let stored = view.kube.get(&object.key()).filter(|stored| stored.meta.uid == object.meta.uid);
            let (stored, job) = stored.zip(view.storage.jobs.get(&job)).ok_or_else(replaced)?;
            match &stored.progress.obstacle {
                _ if job.is_running() || awaits_upload(stored) && stored.meta.revision < job.meta.revision => {
                    sleep(POLL_INTERVAL).await;
                }
                Some((reason, message)) if reason != CLONING => return Err(Status::bad_request(message)),
                _ => return Ok(()),
            }
        }
    }
}
