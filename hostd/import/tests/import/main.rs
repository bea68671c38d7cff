//! Imports with the real sandbox and `qemu-img`, from servers on the loopback interface.

#![expect(clippy::unwrap_used, reason = "a failed call fails the test")]

mod archives;
mod faults;
mod formats;
mod misleading;
mod registry;
mod servers;

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use berth_diskformat::testing::run_qemu_img;
use berth_http::testing::{Request, Server, noise, respond};
use berth_import::{Compression, ImportError, Imported, Job, Settings, Source, append_upload, import};
use berth_model::Bytes;
use berth_model::image::Sha256Digest;
use tempfile::TempDir;

struct Host {
    dir: TempDir,
    work_dir: PathBuf,
    settings: Settings,
    cancel: AtomicBool,
}

impl Host {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = Settings { reserve: Bytes(0), ..Settings::default() };
        settings.guard.allowed.push("127.0.0.1/32".parse().unwrap());
        settings.http.retry_delay = Duration::ZERO;
        Self { work_dir: dir.path().join("work, dir"), dir, settings, cancel: AtomicBool::new(false) }
    }

    fn job(&self, source: Source) -> Job<'_> {
        let Self { work_dir, cancel, .. } = self;
        Job { source, checksum: None, secret: None, work_dir, cancel, progress: &|_| (), reached: &|_| () }
    }

    fn url_job(&self, url: &str) -> Job<'_> {
        self.job(Source::Url { urls: vec![url.to_owned()] })
    }

    fn run(&self, job: &Job<'_>) -> Result<Imported, ImportError> {
        let result = import(job, &self.settings);
        assert_eq!(self.work_dir.join("image").exists(), result.is_ok(), "{result:?}");
        result
    }

    fn download(&self, url: &str) -> Result<Imported, ImportError> {
        self.run(&self.url_job(url))
    }

    /// Downloads the data from a new server.
    fn import(&self, data: &[u8]) -> Result<Imported, ImportError> {
        let data = data.to_vec();
        self.download(&Server::start(move |_, stream| respond(stream, 200, &[], &data)).url)
    }

    fn upload(&self, data: &[u8]) -> Result<Imported, ImportError> {
        let _ = fs::remove_dir_all(&self.work_dir);
        append_upload(&self.work_dir, 0, data, &self.settings)?;
        self.run(&self.job(Source::Upload { size: data.len() as u64 }))
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_str().unwrap().to_owned()
    }

    /// Converts [`disk`] into the file `converted`; the arguments begin with the format.
    fn converted(&self, arguments: &str) -> Vec<u8> {
        let (raw, converted) = (self.path("raw"), self.path("converted"));
        fs::write(&raw, disk()).unwrap();
        let arguments: Vec<_> = arguments.split(' ').collect();
        run_qemu_img(&[&["convert", "-f", "raw", "-O"], &arguments[..], &[&raw, &converted]].concat());
        fs::read(converted).unwrap()
    }

    /// Checks what a guest would read, and what the result says about its file.
    #[track_caller]
    fn assert_content(&self, result: Result<Imported, ImportError>, expected: &[u8]) -> Imported {
        let (image, raw) = (result.unwrap(), self.path("expected"));
        fs::write(&raw, expected).unwrap();
        run_qemu_img(&["compare", "-f", "raw", "-F", image.format.name(), &raw, image.path.to_str().unwrap()]);
        let header = berth_diskformat::read_image_header(&File::open(&image.path).unwrap()).unwrap();
        assert_eq!((header.format, header.virtual_size), (image.format, Bytes(expected.len() as u64)));
        assert_eq!(image.sha256, sha256(&fs::read(&image.path).unwrap()));
        image
    }
}

#[track_caller]
fn assert_fails(result: Result<Imported, ImportError>, expected: &str) -> String {
    let message = result.expect_err(expected).to_string();
    assert!(message.contains(expected), "{expected:?} is not in: {message}");
    message
}

/// A raw disk of 1 MiB with one partition, a hole, and data that does and does not compress.
fn disk() -> Vec<u8> {
    let mut disk = vec![0; 1 << 20];
    patch(&mut disk, 446, &[0x80, 0, 0, 0, 0x83, 0, 0, 0, 1, 0, 0, 0, 0xff, 7, 0, 0]);
    patch(&mut disk, 510, &[0x55, 0xaa]);
    patch(&mut disk, 128 << 10, &noise(1, 128 << 10));
    patch(&mut disk, 1000 << 10, &noise(2, 24 << 10));
    disk
}

fn cd() -> Vec<u8> {
    let mut cd = disk();
    patch(&mut cd, 32768, b"\x01CD001");
    patch(&mut cd, 32768 + 80, &512_u32.to_le_bytes());
    patch(&mut cd, 32768 + 128, &2048_u16.to_le_bytes());
    cd
}

fn patch(data: &mut [u8], offset: usize, bytes: &[u8]) {
    data[offset..offset + bytes.len()].copy_from_slice(bytes);
}

/// Where `qemu-img` puts the file parameters of a VHDX; the logical sector size follows after 32 bytes.
const VHDX_PARAMETERS: usize = (3 << 20) + (64 << 10);

fn sha256(data: &[u8]) -> Sha256Digest {
    Sha256Digest(ring::digest::digest(&ring::digest::SHA256, data).as_ref().try_into().unwrap())
}

const COMPRESSIONS: [Compression; 4] = [Compression::Gzip, Compression::Xz, Compression::Zstd, Compression::Bzip2];

fn compress(compression: Compression, data: &[u8]) -> Vec<u8> {
    match compression {
        Compression::Gzip => {
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
            encoder.write_all(data).unwrap();
            encoder.finish().unwrap()
        }
        Compression::Bzip2 => {
            let mut encoder = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
            encoder.write_all(data).unwrap();
            encoder.finish().unwrap()
        }
        Compression::Xz => liblzma::encode_all(data, 0).unwrap(),
        Compression::Zstd => zstd::encode_all(data, 1).unwrap(),
    }
}

/// Serves a file with ranges, but ends the connection after `limit` bytes of the body.
fn serve(request: &Request, stream: impl Write, file: &[u8], limit: usize) {
    let tag = format!("\"{}\"", sha256(file));
    let range = request.header("range").filter(|_| request.header("if-range").is_none_or(|existing| existing == tag));
    let start = range.map_or(0, |range| range["bytes=".len()..range.len() - 1].parse().unwrap());
    let body = &file[start..];
    let headers = [
        "Content-Type: text/html",
        &format!("ETag: {tag}"),
        &format!("Content-Length: {}", body.len()),
        &format!("Content-Range: bytes {start}-{}/{}", file.len() - 1, file.len()),
    ];
    respond(stream, if range.is_some() { 206 } else { 200 }, &headers, &body[..body.len().min(limit)]);
}
