//! Crashes, full disks and interrupted uploads.

use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use berth_diskformat::testing::create_qcow2;
use berth_http::testing::Server;
use berth_import::{Compression, ImportError, Job, Source, Step, append_upload, import, upload_length};
use berth_model::Bytes;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill, raise};
use nix::unistd::Pid;

use crate::{Host, assert_fails, compress, disk, patch, serve};

/// The test runs itself as the daemon, which is killed at the step in its environment.
#[test]
fn killed_daemon_continues_at_every_step() {
    if let [Ok(step), Ok(url), Ok(dir)] = ["KILL_STEP", "KILL_URL", "KILL_DIR"].map(env::var) {
        let host = Host::new();
        let reached = |reached| _ = (format!("{reached:?}") == step).then(|| raise(Signal::SIGKILL));
        host.run(&Job { work_dir: Path::new(&dir), reached: &reached, ..host.url_job(&url) }).unwrap();
        return;
    }
    let expected = Host::new().import(&disk()).unwrap().sha256;
    for step in [Step::Receiving, Step::Received, Step::Converting, Step::Converted] {
        let (host, file) = (Host::new(), compress(Compression::Gzip, &disk()));
        let server = Server::start(move |request, stream| serve(request, stream, &file, 100_000));
        let daemon = Command::new(env::current_exe().unwrap())
            .arg("killed_daemon_continues_at_every_step")
            .envs([("KILL_STEP", &format!("{step:?}")), ("KILL_URL", &server.url)])
            .envs([("KILL_DIR", &*host.work_dir), ("TMPDIR", host.dir.path())])
            .output();
        assert_eq!(daemon.unwrap().status.signal(), Some(9), "{step:?}");
        assert_eq!(host.assert_content(host.download(&server.url), &disk()).sha256, expected);
        assert!(server.requests()[1..].iter().all(|request| request.header("if-range").is_some()));
    }
}

/// The process that has this host's source as its standard input.
fn converter(host: &Host) -> Option<Pid> {
    fs::read_dir("/proc").unwrap().find_map(|entry| {
        let entry = entry.ok()?;
        let pid = entry.file_name().to_str()?.parse().ok()?;
        fs::read_link(entry.path().join("fd/0")).ok()?.starts_with(&host.work_dir).then(|| Pid::from_raw(pid))
    })
}

/// An image of 512 GiB whose clusters are all the same compressed zeros. Its conversion takes minutes.
fn endless_image(host: &Host) -> Vec<u8> {
    const CLUSTER: usize = 2 << 20;
    create_qcow2(host.path("endless").as_ref(), "512G", &["-o", "cluster_size=2M,compression_type=zstd"]);
    let mut file = fs::read(host.path("endless")).unwrap();
    let (first_level, table) =
        (usize::from_be_bytes(file[40..48].try_into().unwrap()), file.len().next_multiple_of(CLUSTER));
    file.extend(vec![0; table - file.len()]);
    patch(&mut file, first_level, &table.to_be_bytes());
    file.extend((1 << 62 | (table + CLUSTER)).to_be_bytes().repeat(CLUSTER / 8));
    file.extend(compress(Compression::Zstd, &vec![0; CLUSTER]));
    compress(Compression::Zstd, &file)
}

#[test]
fn killed_converter_fails_and_keeps_the_source() {
    let host = Host::new();
    let size = append_upload(&host.work_dir, 0, &endless_image(&host), &host.settings).unwrap();
    let reached = |step| _ = (step == Step::Converting).then(|| kill(converter(&host).unwrap(), Signal::SIGKILL));
    assert_fails(host.run(&Job { reached: &reached, ..host.job(Source::Upload { size }) }), "qemu-img was killed");
    assert_eq!(upload_length(&host.work_dir).unwrap(), size);
    host.assert_content(host.import(&disk()), &disk());
}

#[test]
fn endless_conversion_times_out() {
    let mut host = Host::new();
    host.settings.convert_timeout = Duration::ZERO;
    assert_fails(host.import(&endless_image(&host)), "did not finish");
    assert_eq!(converter(&host), None);
}

#[test]
fn reserve_is_kept() {
    let mut host = Host::new();
    let size = append_upload(&host.work_dir, 0, &host.converted("vmdk"), &host.settings).unwrap();
    host.settings.reserve = Bytes::gib(1 << 30);
    assert_fails(host.run(&host.job(Source::Upload { size })), "must remain free");
    assert!(matches!(append_upload(&host.work_dir, size, b"a", &host.settings), Err(ImportError::NoSpace { .. })));
    host.settings.reserve = Bytes(0);
    host.assert_content(host.run(&host.job(Source::Upload { size })), &disk());
}

#[test]
fn full_disk_fails_and_a_retry_succeeds() {
    unshare(CloneFlags::CLONE_NEWNS).expect("this test mounts a file system, so it runs as root");
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
    let (host, file) = (Host::new(), compress(Compression::Zstd, &disk()));
    let server = Server::start(move |request, stream| serve(request, stream, &file, usize::MAX));
    fs::create_dir(&host.work_dir).unwrap();
    let resize = |flags, size| mount(Some("tmpfs"), &host.work_dir, Some("tmpfs"), flags, Some(size)).unwrap();
    resize(MsFlags::empty(), "size=4k");
    // Full at the state file, the download, the decompression, the result's header and the result's data.
    for size in ["size=4k", "size=100k", "size=300k", "size=450k", "size=800k"] {
        resize(MsFlags::MS_REMOUNT, size);
        assert_fails(host.download(&server.url), "has no space");
        assert!(!host.work_dir.join("source").exists());
    }
    resize(MsFlags::MS_REMOUNT, "size=4m");
    let use_all_space =
        |step| _ = (step == Step::Received).then(|| fs::write(host.work_dir.join("other"), vec![1; 4 << 20]));
    assert_fails(host.run(&Job { reached: &use_all_space, ..host.url_job(&server.url) }), "has no space");
    fs::remove_file(host.work_dir.join("other")).unwrap();
    host.assert_content(host.download(&server.url), &disk());
    umount2(&host.work_dir, MntFlags::MNT_DETACH).unwrap();
}

#[test]
fn upload_resumes_at_its_length() {
    let (host, disk) = (Host::new(), disk());
    let append = |offset, data| append_upload(&host.work_dir, offset, data, &host.settings);
    let job = host.job(Source::Upload { size: 1 << 20 });
    assert_eq!(upload_length(&host.work_dir).unwrap(), 0);
    assert_eq!(append(0, &disk[..500_001]).unwrap(), 500_001);
    assert!(matches!(append(0, &disk), Err(ImportError::UploadOffset { offset: 0, length: 500_001 })));
    assert_fails(host.run(&job), "500001 of the 1048576 bytes");
    append(upload_length(&host.work_dir).unwrap(), &disk[500_001..]).unwrap();
    host.assert_content(host.run(&job), &disk);
    assert!(append(1 << 20, b"a").unwrap_err().to_string().contains("imported already"));
    fs::write(host.work_dir.join("boot-id"), "an earlier boot").unwrap();
    assert_eq!(upload_length(&host.work_dir).unwrap(), 0);
    assert_fails(host.run(&job), "has 0 of");
}

#[test]
fn second_job_in_one_directory_is_refused() {
    let host = Host::new();
    append_upload(&host.work_dir, 0, &disk(), &host.settings).unwrap();
    let job = || host.job(Source::Upload { size: 1 << 20 });
    let reached = |_| assert!(matches!(import(&job(), &host.settings), Err(ImportError::Busy)));
    host.assert_content(host.run(&Job { reached: &reached, ..job() }), &disk());
}
