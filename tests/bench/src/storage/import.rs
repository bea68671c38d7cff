//! Compares an import with `curl`, `sha256sum -c`, `qemu-img convert` and `sync`, from a server on the lab's network.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use berth_proto::v1;
use berth_proto::v1::image_service_client::ImageServiceClient;
use berth_proto::v1::job_service_client::JobServiceClient;

use super::timed;
use crate::load;
use crate::real::{HOST, RealCluster};
use crate::report::{Better, Report, Series};

/// The name of each kind of qcow2 source, and the options that create it. Most distributions publish the first.
const SOURCES: [(&str, &[&str]); 2] = [("compressed", &["-c", "-W"]), ("uncompressed", &[])];
const TIMEOUT_SECONDS: u64 = 600;

/// Seconds of one round.
struct Round {
    berth: f64,
    /// Time that the plain tools need for download and conversion.
    tools: f64,
    verify: f64,
    sync: f64,
}

/// Returns the name of the last image.
pub(super) async fn measure(cluster: &RealCluster, raw: &Path, rounds: u32, report: &mut Report) -> Result<String> {
    let [source, downloaded, converted, sums] =
        ["source", "downloaded", "converted", "sums"].map(|name| cluster.folder().join(name));
    let server = start_server(cluster.lab().member(HOST)?.api_address(), source.clone())?;
    let (mut name, mut version) = (String::new(), 0);
    for (kind, options) in SOURCES {
        timed(
            Command::new("qemu-img").args(["convert", "-f", "raw", "-O", "qcow2"]).args(options).args([raw, &source]),
        )?;
        let mut results = Vec::new();
        for _ in 0..rounds {
            // New content at a new URL, so that Berth can reuse nothing.
            version += 1;
            timed(Command::new("qemu-io").arg(format!("--cmd=write -P {version} 2047M 4k")).arg(&source))?;
            name = format!("image-{version}");
            let url = format!("http://{server}/{name}");
            let digest = sha256_of(&source)?;
            fs::write(&sums, format!("{digest}  {}\n", downloaded.display()))?;
            let mut curl = cluster.lab().command_in(HOST, "curl")?;
            let tools = timed(curl.args(["-fsS", "--noproxy", "*", &url, "-o"]).arg(&downloaded))?
                + timed(Command::new("qemu-img").args(["convert", "-O", "qcow2"]).args([&downloaded, &converted]))?;
            let verify = timed(Command::new("sha256sum").arg("-c").arg(&sums))?;
            let sync = timed(Command::new("sync").arg(&converted))?;
            fs::remove_file(&downloaded)?;
            fs::remove_file(&converted)?;
            nix::unistd::sync();
            results.push(Round { berth: import(cluster, &name, url, &digest).await?, tools, verify, sync });
            nix::unistd::sync();
        }
        let series = |value: fn(&Round) -> f64| results.iter().map(value).collect::<Series>();
        let (berth, tools, sync) =
            (series(|round| round.berth), series(|round| round.tools), series(|round| round.sync));
        let verify = series(|round| round.verify);
        report.progress(format_args!(
            "{kind} qcow2: Berth {berth:.2} s; curl and qemu-img {tools:.2} s, sha256sum {verify:.2} s, sync {sync:.2} s"
        ));
        for (peer, ratios) in [
            ("verifying_tools", series(|round| (round.tools + round.verify + round.sync) / round.berth)),
            ("synced_tools", series(|round| (round.tools + round.sync) / round.berth)),
            ("tools", series(|round| round.tools / round.berth)),
        ] {
            report.metric(format!("import_{kind}_speed_vs_{peer}"), ratios.median(), "ratio", Better::Higher);
        }
    }
    Ok(name)
}

fn sha256_of(path: &Path) -> Result<String> {
    let output = Command::new("sha256sum").arg(path).output().context("cannot run sha256sum")?;
    let text = String::from_utf8(output.stdout)?;
    Ok(text.split_whitespace().next().context("sha256sum printed nothing")?.to_owned())
}

/// Seconds from the request until the client knows that the image exists.
async fn import(cluster: &RealCluster, name: &str, url: String, digest: &str) -> Result<f64> {
    let request = v1::ImportImageRequest {
        write: Some(load::write()),
        name: name.to_owned(),
        urls: vec![url],
        checksum: format!("sha256:{digest}"),
        ..v1::ImportImageRequest::default()
    };
    let started = Instant::now();
    let mut answer = ImageServiceClient::new(cluster.channel()).import_image(request).await?;
    loop {
        let job = answer.into_inner().job.context("the answer contains no job")?;
        if job.phase() == v1::JobPhase::Succeeded {
            return Ok(started.elapsed().as_secs_f64());
        }
        ensure!(job.phase() == v1::JobPhase::Running, "the import failed: {}", job.failure);
        ensure!(started.elapsed().as_secs() < TIMEOUT_SECONDS, "the import did not end in time");
        let name = job.meta.context("the job has no UID")?.uid;
        let request = v1::GetJobRequest { name, wait_ms: 2000, ..v1::GetJobRequest::default() };
        answer = JobServiceClient::new(cluster.channel()).get_job(request).await?;
    }
}

/// Serves one file under every path, on this machine's address in the host's network.
fn start_server(host: SocketAddr, file: PathBuf) -> Result<SocketAddr> {
    let route = UdpSocket::bind("0.0.0.0:0")?;
    route.connect(host)?;
    let listener = TcpListener::bind((route.local_addr()?.ip(), 0))?;
    let address = listener.local_addr()?;
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let _ = send_file(&stream, &file); // the client reports a failure
        }
    });
    Ok(address)
}

fn send_file(mut stream: &TcpStream, path: &Path) -> io::Result<u64> {
    BufReader::new(stream).lines().map_while(Result::ok).find(String::is_empty);
    let file = File::open(path)?;
    write!(stream, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", file.metadata()?.len())?;
    io::copy(&mut BufReader::with_capacity(512 << 10, file), &mut stream)
}
