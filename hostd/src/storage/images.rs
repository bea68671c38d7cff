//! Tasks that add and remove images.
//!
//! An image is written in a work directory and added under its digest only when it is complete, so no VM can get half
//! of one. A host decides itself whether it can remove an image, because only it knows which files and running guests
//! still read it.

use std::fs::File;
use std::net::{IpAddr, SocketAddr};

use berth_hoststorage::StorageError;
use berth_hoststorage::directory::Directory;
use berth_hoststorage::images::digest_of_file;
use berth_hoststorage::overlay::backing_images;
use berth_import::{AddressGuard, ArchiveKind, Compression, Job, Phase, Progress, Settings, Source, Step};
use berth_libvirt::killpoint::reached;
use berth_model::Uid;
use berth_model::image::{ImageSpec, Sha256Digest};
use berth_model::storage::{
    Checksum, DiskLocation, ImageSource, ImportedImage, JobResult, Peer, PoolImageWork, PoolKind, Work,
};
use berth_proto::v1::host_read_request::Subject;
use ipnet::IpNet;

use super::lock;
use super::outcome::{Result, Wait, failure, require};
use super::tasks::{Entry, Tasks};
use crate::known_controllers::ControllersFile;

#[derive(Debug)]
pub(super) enum UploadState {
    Open,
    /// The work directory takes no more data.
    Closed,
    /// A part could not be stored, which ends the task with this message.
    Failed(String),
}

impl Tasks {
    pub(super) fn import(
        &self,
        entry: &Entry,
        source: &ImageSource,
        checksum: Option<&Checksum>,
        management: &[IpNet],
    ) -> Result<JobResult> {
        entry.monitor.check()?;
        let (work_dir, limit) = (entry.work_dir(&self.config.images_dir), self.config.images.max_size);
        let source = match source.clone() {
            ImageSource::Urls(urls) => Source::Url { urls },
            ImageSource::Registry(reference) => Source::Registry { reference },
            ImageSource::Upload { size } => {
                require!(
                    size <= limit,
                    "the file is larger than {limit}; if that is intended, raise images.max_size in hostd.toml"
                );
                let mut upload = lock(&entry.upload);
                if let UploadState::Failed(message) = &*upload {
                    return Err(failure!("{message}"));
                }
                let received = berth_import::upload_length(&work_dir)?;
                if received < size.0 {
                    return Err(Wait::Upload { received, size: size.0 }.into());
                }
                *upload = UploadState::Closed;
                Source::Upload { size: size.0 }
            }
        };
        entry.monitor.report("starting", 0, None);
        let secret = entry.task().secret;
        let job = Job {
            source,
            checksum: checksum.cloned(),
            secret: secret.as_ref().map(|secret| &secret.0[..]),
            work_dir: &work_dir,
            cancel: &entry.monitor.is_cancelled,
            progress: &|Progress { phase, done, total }| {
                let phase = match phase {
                    Phase::Downloading => "downloading",
                    Phase::Unpacking => "unpacking",
                    Phase::Converting => "converting",
                    Phase::Verifying => "verifying",
                };
                entry.monitor.report(phase, done, total);
            },
            reached: &|step| {
                reached(match step {
                    Step::Receiving => "import: receiving",
                    Step::Received => "import: received",
                    Step::Converting => "import: converting",
                    Step::Converted => "import: converted",
                });
            },
        };
        let settings = Settings { guard: self.address_guard(management)?, ..self.import_settings() };
        let image = berth_import::import(&job, &settings)?;
        self.storage.images.add(&image.path, image.sha256, &entry.monitor.is_cancelled)?;
        reached("import: stored");
        self.storage.images_changed.notify_one();
        let layers = [
            Some(image.source_format.name()),
            image.archive.map(ArchiveKind::name),
            image.compression.map(Compression::name),
        ];
        let imported = ImportedImage {
            spec: ImageSpec { sha256: image.sha256, virtual_size: image.virtual_size },
            source_sha256: image.source_sha256,
            source_size: image.source_size,
            source_format: layers.into_iter().flatten().collect::<Vec<_>>().join(", "),
        };
        let result = self.store_result(entry, JobResult::Imported(imported))?;
        reached("import: recorded");
        Ok(result)
    }

    /// Appends to an upload if `offset` is its length. Returns the new length; `None` if there is no such upload. Blocks.
    pub fn write_upload(&self, task: Uid, offset: u64, data: &[u8]) -> Result<Option<u64>> {
        let Some(entry) = self.entry(task) else { return Ok(None) };
        let Work::Import { source: ImageSource::Upload { size }, .. } = entry.task().work else { return Ok(None) };
        let mut upload = lock(&entry.upload);
        if let Some(JobResult::Failed { message }) = &*entry.result.borrow() {
            return Err(failure!("{message}"));
        }
        match &*upload {
            UploadState::Open => {}
            UploadState::Closed => return Ok(Some(size.0)),
            UploadState::Failed(message) => return Err(failure!("{message}")),
        }
        let work_dir = entry.work_dir(&self.config.images_dir);
        let mut received = berth_import::upload_length(&work_dir)?;
        if offset == received && !data.is_empty() {
            require!(
                received + data.len() as u64 <= size.0,
                "the upload is longer than the announced {} bytes",
                size.0
            );
            received =
                berth_import::append_upload(&work_dir, offset, data, &self.import_settings()).inspect_err(|error| {
                    // At once, because the data may take space that guests need.
                    *upload = UploadState::Failed(error.to_string());
                    entry.wake.notify_one();
                })?;
            reached("import: uploading");
            entry.monitor.report("uploading", received, Some(size.0));
        }
        if received == size.0 {
            entry.wake.notify_one();
        }
        Ok(Some(received))
    }

    fn import_settings(&self) -> Settings {
        let images = &self.config.images;
        Settings {
            http: images.http_settings(),
            max_size: images.max_size,
            reserve: images.min_free,
            ..Settings::default()
        }
    }

    /// Also refuses this host and the controllers, in whichever network they are.
    fn address_guard(&self, management: &[IpNet]) -> Result<AddressGuard> {
        let own = nix::ifaddrs::getifaddrs().map_err(std::io::Error::from)?.filter_map(|interface| {
            let address = interface.address?;
            address
                .as_sockaddr_in()
                .map(|v4| IpAddr::from(v4.ip()))
                .or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
        });
        let learned = ControllersFile::in_dir(&self.config.data_dir).load().controllers;
        let controllers = self
            .config
            .controllers
            .iter()
            .chain(&learned)
            .filter_map(|address| Some(address.parse::<SocketAddr>().ok()?.ip()));
        let subnets = management.iter().chain(&self.config.management).copied();
        Ok(AddressGuard {
            management: own.chain(controllers).map(IpNet::from).chain(subnets).collect(),
            allowed: self.config.images.allowed_sources.clone(),
        })
    }

    pub(super) fn fetch_image(&self, entry: &Entry, digest: Sha256Digest, from: &Peer) -> Result<()> {
        self.add_image_from(entry, digest, &format!("host {}", from.name), |file, space| {
            let received = self.receive(entry, from, Subject::Image(digest.to_string()), file, space, None);
            // Without waiting, because the leader knows other hosts that have it.
            received.map(drop).map_err(|error| failure!("cannot fetch the image: {error}"))
        })
    }

    /// Adds an image unless this host has it. `receive` gets an empty file, and the number of bytes that it may write.
    pub(super) fn add_image_from(
        &self,
        entry: &Entry,
        digest: Sha256Digest,
        source: &str,
        receive: impl FnOnce(&File, u64) -> Result<()>,
    ) -> Result<()> {
        let (images, stop) = (&self.storage.images, &entry.monitor.is_cancelled);
        if images.verified_image(digest, stop).is_err() {
            let dir = Directory::open(&entry.create_work_dir(&self.config.images_dir)?)?;
            let path = dir.path_of("image");
            let file = File::create(&path).map_err(StorageError::io("creating", &path))?;
            receive(&file, dir.free_bytes()?.saturating_sub(self.config.images.min_free.0))?;
            reached("fetch: received");
            entry.monitor.report("verifying", 0, None);
            require!(
                digest_of_file(&path, stop)? == digest,
                "{source} sent a file with another digest; check its copy of the image"
            );
            images.add(&path, digest, stop)?;
            reached("fetch: stored");
        }
        self.storage.images_changed.notify_one();
        Ok(())
    }

    pub(super) fn remove_images(&self, entry: &Entry, digests: &[Sha256Digest]) -> Result<()> {
        entry.monitor.check()?;
        let storage = &self.storage;
        let mut used = backing_images(storage.pools.local().directory())?;
        let pools: Vec<_> = lock(&self.known_pools).values().map(|(pool, _)| pool.clone()).collect();
        // A disk in a shared pool needs its image only on the host that runs it.
        for pool in pools
            .iter()
            .filter(|pool| matches!(pool.kind, PoolKind::Directory { .. }))
            .flat_map(|pool| storage.pools.open(pool))
        {
            used.extend(backing_images(pool.directory())?);
        }
        for domain in storage.libvirt.scan()? {
            let disks = storage.libvirt.live_domain(domain.metadata.vm)?.into_iter().flat_map(|live| live.disks);
            used.extend(disks.map(|mut disk| disk.lower.pop().unwrap_or(disk.path)));
        }
        for digest in digests {
            // A copy that runs may have no disk yet whose header names the image.
            let is_needed = |entry: &Entry| entry.result.borrow().is_none() && needs_image(&entry.task().work, *digest);
            if !used.iter().any(|path| path.ends_with(digest.to_string()))
                && !lock(&self.entries).values().any(|entry| is_needed(entry))
            {
                storage.images.remove(*digest)?;
            }
        }
        storage.images_changed.notify_one();
        Ok(())
    }
}

fn needs_image(work: &Work, digest: Sha256Digest) -> bool {
    let has_it = |disk: &DiskLocation| disk.file.image == Some(digest);
    match work {
        Work::Copy { copies, .. } => copies.iter().any(|copy| copy.source.iter().chain([&copy.target]).any(has_it)),
        Work::Export(disk) => has_it(disk),
        Work::Merge(merge) => merge.removed.iter().any(has_it),
        Work::PoolImages { work: PoolImageWork::Store { digest: stored, .. }, .. } => *stored == digest,
        Work::Import { .. }
        | Work::FetchImage { .. }
        | Work::PoolImages { .. }
        | Work::RemoveImages(_)
        | Work::SaveFirmware { .. }
        | Work::Verify { .. }
        | Work::Stream { .. }
        | Work::CopyPool(_)
        | Work::Group { .. }
        | Work::ReadFiles { .. }
        | Work::Delete(_) => false,
    }
}
