//! A cluster with one real host: the released daemon on libvirt and QEMU, and a process that uses only libvirt, for comparison.

pub(crate) mod bare;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use berth_lab::{Binaries, Lab, Options};
use berth_pki::{Credentials, Role};
use berth_proto::v1;
use berth_proto::v1::host_service_client::HostServiceClient;
use berth_proto::v1::image_service_client::ImageServiceClient;
use berth_proto::v1::vm_service_client::VmServiceClient;
use berth_proto::v1::watch_vms_event::Event;
use serde::Deserialize;
use tokio::time::{sleep, timeout};
use tonic::Streaming;
use tonic::transport::Channel;

use crate::usage::{self, Page};
use crate::{load, scale, wire};

/// Name of the host in the lab.
pub(crate) const HOST: &str = "h1";
/// Name of the image in the cluster.
pub(crate) const IMAGE: &str = "tiny";
/// Time limit until the host has the image.
const READY: Duration = Duration::from_secs(60);
/// Time limit for a VM to reach a phase. This does not include the boot of its guest.
const PHASE: Duration = Duration::from_secs(60);

/// A guest image, in the format of `./x image NAME --json`.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Image {
    pub(crate) path: PathBuf,
    virtual_size: u64,
}

impl std::str::FromStr for Image {
    type Err = serde_json::Error;

    fn from_str(json: &str) -> Result<Self, serde_json::Error> {
        serde_json::from_str(json)
    }
}

/// The cluster. Dropping it stops the lab.
pub(crate) struct RealCluster {
    lab: Lab,
    folder: PathBuf,
    scraper: Credentials,
    channel: Channel,
}

impl RealCluster {
    /// Starts three controllers and a host with the image and with this much memory for VMs. Do not call this on a runtime's
    /// only thread: it blocks until the machines have started.
    pub(crate) async fn up(folder: &Path, memory_mib: u64, image: &Image) -> Result<Self> {
        let folder = std::path::absolute(scale::fresh(folder)?)?;
        let program = std::env::current_exe()?;
        let binaries = Binaries::in_dir(program.parent().context("the path of this program has no directory")?);
        let mut options = Options::new(folder.join("lab"), binaries);
        (options.hosts, options.host_slice.memory_mib, options.host_slice.hugepages_2m) = (1, memory_mib, 0);
        let (file, size) = (image.path.clone(), image.virtual_size);
        let (lab, digest) = tokio::task::spawn_blocking(move || {
            let lab = Lab::up(&options)?;
            let digest = lab.add_image(&file)?;
            Ok::<_, berth_lab::Error>((lab, digest))
        })
        .await??;
        let operator = wire::credentials(&lab.state_dir().join("clients/admin"))?;
        let scraper = lab.create_client("scraper", &lab.authority()?, Role::Scraper, "bench")?;
        let scraper = wire::credentials(&scraper.dir)?;
        let channel = wire::channel(&lab.member("c1")?.api_address().to_string(), &operator);
        let real = Self { lab, folder, scraper, channel };
        let named = timeout(READY, real.know(IMAGE, &digest, size)).await;
        named.context("the host did not have the image in time")??;
        Ok(real)
    }

    /// Adds an image from a file whose disk has this size.
    pub(crate) async fn add_image(&self, name: &str, file: &Path, size: u64) -> Result<()> {
        let digest = self.lab.add_image(file)?;
        timeout(READY, self.know(name, &digest, size)).await.context("the host did not have the image in time")?
    }

    async fn know(&self, name: &str, digest: &str, size: u64) -> Result<()> {
        let request = v1::CreateImageRequest {
            write: Some(load::write()),
            name: name.to_owned(),
            spec: Some(v1::ImageSpec { sha256: digest.to_owned(), virtual_size_bytes: size }),
            ..v1::CreateImageRequest::default()
        };
        let mut images = ImageServiceClient::new(self.channel.clone());
        // Retry, because there may be no leader yet. The request ID ensures that it is executed only once.
        while images.create_image(request.clone()).await.is_err() {
            sleep(Duration::from_millis(100)).await;
        }
        let mut hosts = HostServiceClient::new(self.channel.clone());
        loop {
            let request = v1::GetHostRequest { name: HOST.to_owned(), ..v1::GetHostRequest::default() };
            let host = hosts.get_host(request).await.ok().and_then(|answer| answer.into_inner().host);
            if let Some(host) = host
                && host.images.get(digest).is_some_and(|image| {
                    matches!(image.found, Some(v1::image_on_host::Found::VerifiedVirtualSizeBytes(_)))
                })
                && host.inventory.is_some()
            {
                return Ok(());
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Sets the number of virtual CPUs that the host accepts per shared thread.
    pub(crate) async fn share_cpus(&self, each: u32) -> Result<()> {
        let request = v1::UpdateHostRequest {
            write: Some(load::write()),
            name: HOST.to_owned(),
            cpu_overcommit_percent: Some(each.saturating_mul(100)),
            ..v1::UpdateHostRequest::default()
        };
        HostServiceClient::new(self.channel.clone()).update_host(request).await?;
        Ok(())
    }

    /// Directory for files that the host must be able to read.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(crate) fn lab(&self) -> &Lab {
        &self.lab
    }

    /// Runs `berth` with the words of this line, and returns its duration in seconds.
    pub(crate) fn berth(&self, line: &str) -> Result<f64> {
        let mut command = std::process::Command::new(std::env::current_exe()?.with_file_name("berth"));
        crate::storage::timed(command.arg("--config").arg(self.lab.admin_config_path()).args(line.split(' ')))
    }

    pub(crate) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    pub(crate) fn vms(&self) -> VmServiceClient<Channel> {
        VmServiceClient::new(self.channel.clone())
    }

    /// Memory that the host daemon uses.
    pub(crate) fn daemon_memory(&self) -> Result<u64> {
        let pid = self.lab.pid(HOST)?.context("the host daemon is not running")?;
        usage::memory(u32::try_from(pid)?)
    }

    /// Metrics of the host daemon.
    pub(crate) async fn daemon_metrics(&self) -> Result<Page> {
        usage::metrics_of(Role::Host, self.lab.member(HOST)?.api_address(), &self.scraper).await
    }

    /// The libvirt domain definition of a VM.
    pub(crate) fn definition(&self, uid: &str) -> Result<String> {
        let domain = format!("berth-{uid}");
        let words = ["virsh", "--quiet", "--connect", "qemu:///system", "dumpxml", "--inactive", &domain];
        Ok(self.lab.exec_in(HOST, &words)?)
    }

    /// Starts a process that uses the same libvirt as the daemon.
    pub(crate) fn bare(&self) -> Result<bare::BareLibvirt> {
        let program = std::env::current_exe()?.with_file_name("examples").join("bare");
        bare::BareLibvirt::start(self.lab.command_in(HOST, &program.display().to_string())?)
    }

    /// PID of a VM's QEMU.
    pub(crate) fn qemu(uid: &str) -> Result<i32> {
        Self::qemu_of_domain(&format!("berth-{uid}"))
    }

    pub(crate) fn qemu_of_domain(name: &str) -> Result<i32> {
        let desired = format!("guest={name},");
        for process in std::fs::read_dir("/proc")?.filter_map(Result::ok) {
            let Ok(pid) = process.file_name().to_string_lossy().parse() else { continue };
            let words = std::fs::read(process.path().join("cmdline")).unwrap_or_default();
            if words.windows(desired.len()).any(|part| part == desired.as_bytes()) {
                return Ok(pid);
            }
        }
        bail!("no QEMU process found for the domain {name}")
    }

    /// Stops the cluster and deletes its files.
    pub(crate) async fn down(self) -> Result<()> {
        let Self { lab, folder, scraper: _, channel: _ } = self;
        tokio::task::spawn_blocking(move || lab.down()).await??;
        std::fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))
    }

    /// Starts to watch all VMs.
    pub(crate) async fn watch(&self) -> Result<Watch> {
        let request = v1::WatchVmsRequest::default();
        let mut watch = Watch { events: self.vms().watch_vms(request).await?.into_inner() };
        while !matches!(watch.next().await?, Event::Bookmark(bookmark) if bookmark.initial_list_done) {}
        Ok(watch)
    }
}

pub(crate) struct Watch {
    events: Streaming<v1::WatchVmsEvent>,
}

impl Watch {
    async fn next(&mut self) -> Result<Event> {
        loop {
            if let Some(event) = self.events.message().await?.context("the watch stream ended")?.event {
                return Ok(event);
            }
        }
    }

    /// Waits until the condition holds for a VM and returns that time. The condition gets `None` if the VM does not exist.
    pub(crate) async fn until(&mut self, uid: &str, holds: impl Fn(Option<&v1::Vm>) -> bool) -> Result<Instant> {
        let mut last = None;
        let observed = async {
            loop {
                let (vm, is_present) = match self.next().await? {
                    Event::Added(vm) | Event::Modified(vm) => (vm, true),
                    Event::Deleted(vm) => (vm, false),
                    Event::Bookmark(_) => continue,
                };
                if vm.meta.as_ref().is_some_and(|meta| meta.uid == uid) {
                    if holds(is_present.then_some(&vm)) {
                        return anyhow::Ok(Instant::now());
                    }
                    last = vm.status;
                }
            }
        };
        match timeout(PHASE, observed).await {
            Ok(observed) => observed,
            Err(_) => bail!("VM {uid} did not reach the expected state in time; last state: {last:?}"),
        }
    }

    /// Waits until a VM is in this phase and returns that time.
    pub(crate) async fn phase(&mut self, uid: &str, desired: v1::VmPhase) -> Result<Instant> {
        self.until(uid, |vm| phase_of(vm) == Some(desired)).await
    }
}

/// Phase of a VM, if it exists.
pub(crate) fn phase_of(vm: Option<&v1::Vm>) -> Option<v1::VmPhase> {
    Some(vm?.status.as_ref()?.phase())
}

/// UID in the answer to a request that created a VM.
pub(crate) fn uid_of(answer: v1::VmAnswer) -> Result<String> {
    let vm = answer.vm.and_then(|vm| vm.meta).context("the answer contains no VM")?;
    ensure!(!vm.uid.is_empty(), "the VM has no UID");
    Ok(vm.uid)
}
