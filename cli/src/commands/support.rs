//! `berth support`: one file for a bug report. It is needed most when things are broken, so every part may be missing.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use berth_proto::v1;
use berth_view::{ClusterView, HistoryView, JobView, PoolView};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

use super::request::{list_all, send};
use super::{Session, cluster, history, host, job, now, pool, problem};
use crate::args::Global;
use crate::client::RequestKind;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::health::Health;
use crate::printer::Printer;
use crate::redact;
use crate::settings::Settings;

/// Compressed, all parts together still fit into a mail.
const MAX_PART_BYTES: usize = 16 << 20;
/// Enough to try three controllers that do not answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// For a local program, and for the further pages of a list.
const PART_TIMEOUT: Duration = Duration::from_secs(20);

const PROGRAMS: [(&str, &str, &[&str]); 5] = [
    ("kernel.txt", "uname", &["-a"]),
    ("controller-version.txt", "berth-controller", &["--version"]),
    ("hostd-version.txt", "berth-hostd", &["--version"]),
    ("units.txt", "systemctl", &["list-units", "--all", "--no-pager", "berth-*"]),
    // The newest first, so that the limit cuts off the oldest.
    (
        "journal.txt",
        "journalctl",
        &["--unit=berth-*", "--lines=50000", "--reverse", "--utc", "--output=short-iso-precise", "--quiet"],
    ),
];

#[derive(Default)]
struct Report {
    files: Vec<(String, String)>,
    missing: Vec<String>,
}

impl Report {
    fn note_missing(&mut self, what: &str, failure: &Failure) {
        self.missing.push(format!("{what}: {}", redact::text(&failure.to_string())));
    }

    /// The text has no secrets any more.
    fn add(&mut self, name: &str, text: Result<String, Failure>) {
        match text {
            Ok(mut text) => {
                if text.len() > MAX_PART_BYTES {
                    text.truncate(
                        text.as_bytes()[..MAX_PART_BYTES].iter().rposition(|byte| *byte == b'\n').unwrap_or(0),
                    );
                    self.missing.push(format!("the end of {name}: it is too large"));
                }
                self.files.push((name.to_owned(), text));
            }
            Err(failure) => self.note_missing(name, &failure),
        }
    }

    fn add_document(&mut self, name: &str, value: Result<Value, Failure>) {
        let to_text = |mut value| {
            redact::document(&mut value);
            format!("{value:#}\n")
        };
        self.add(name, value.map(to_text));
    }

    fn to_archive(&self) -> std::io::Result<Vec<u8>> {
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        for (name, text) in self.files.iter().chain([&("missing.txt".to_owned(), self.missing.join("\n") + "\n")]) {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            header.set_mode(0o600);
            header.set_mtime(now().as_millis() / 1000);
            archive.append_data(&mut header, format!("berth-support/{name}"), text.as_bytes())?;
        }
        archive.into_inner()?.finish()
    }
}

pub(super) async fn run(
    mut global: Global,
    printer: &mut Printer,
    file: Option<PathBuf>,
) -> Result<ExitStatus, Failure> {
    let time = jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S").to_string();
    let file = file.unwrap_or_else(|| format!("berth-support-{time}.tar.gz").into());
    if file.symlink_metadata().is_ok() {
        return Err(Failure::failed(format!("{} exists already", file.display())).hint("name another file with --file"));
    }
    let (output, mut report) = (global.output, Report::default());
    report.add("version.txt", Ok(format!("berth {}\ncollected at {}\n", berth_telemetry::BUILD_INFO, now())));
    global.stale = true;
    global.timeout.get_or_insert(REQUEST_TIMEOUT);
    if let Err(failure) = Box::pin(add_cluster(&mut report, global, printer)).await {
        report.note_missing("cluster", &failure);
    }
    for (name, program, arguments) in PROGRAMS {
        let text = within(PART_TIMEOUT, output_of(program, arguments)).await;
        report.add(&format!("machine/{name}"), text.map(|text| redact::text(&text)));
    }
    report.add("machine/os-release.txt", read("/etc/os-release"));
    for daemon in ["controller", "hostd"] {
        report.add_document(&format!("machine/{daemon}.json"), configuration(&format!("/etc/berth/{daemon}.toml")));
    }
    berth_pki::write_private(&file, &report.to_archive()?).map_err(|error| Failure::failed(error.to_string()))?;
    for missing in &report.missing {
        printer.print_note(&format!("not included: {}", berth_text::terminal::single_line(missing)));
    }
    printer.print_note("the file has names and addresses of your site; read it before you pass it on");
    let result = json!({ "file": file.to_string_lossy(), "missing": report.missing });
    printer.print_data(&crate::render::output(output, &result, || format!("{}\n", file.display()))?)?;
    Ok(ExitStatus::Ok)
}

async fn within<T>(limit: Duration, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    timeout(limit, work).await.map_err(|_| Failure::failed(format!("no result within {}s", limit.as_secs())))?
}

async fn add_cluster(report: &mut Report, global: Global, printer: &mut Printer) -> Result<(), Failure> {
    let pin = Settings::load(&global)?.ca_fingerprint()?;
    let session = &mut Session::open(global, printer)?;
    let (consistency, limit) = (session.consistency(), session.client.timeout() + PART_TIMEOUT);
    macro_rules! add {
        ($name:literal, $view:expr) => {
            match within(limit, Box::pin(async { Ok(json!($view)) })).await {
                // The other parts would each wait as long.
                Err(failure) if failure.status() == ExitStatus::Unavailable => return Err(failure),
                result => report.add_document(concat!("cluster/", $name, ".json"), result),
            }
        };
    }
    add!("status", ClusterView::new(cluster::fetch_status(session, v1::Consistency::Stale).await?, pin));
    add!("problems", Health::new(problem::fetch(session).await?, true));
    add!("hosts", host::list::fetch(session).await?.0);
    add!("pools", list_all!(session, pool::service_client, list_pools, ListPoolsRequest {}, pools as PoolView));
    add!("jobs", list_all!(session, job::service_client, list_jobs, ListJobsRequest {}, pages of jobs as JobView));
    let recent = v1::ListHistoryRequest { consistency, limit: 1000, ..Default::default() };
    add!(
        "history",
        HistoryView::from(send!(session, &RequestKind::Read, history::service_client, list_history, recent)?)
    );
    Ok(())
}

async fn output_of(program: &str, arguments: &[&str]) -> Result<String, Failure> {
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
    let mut child = command.spawn().map_err(|error| Failure::failed(format!("cannot run {program}: {error}")))?;
    let mut bytes = Vec::new();
    child.stdout.take().expect("it is piped").take(MAX_PART_BYTES as u64).read_to_end(&mut bytes).await?;
    if bytes.is_empty() {
        return Err(Failure::failed(format!("{program} has printed nothing; it may need root")));
    }
    if bytes.len() == MAX_PART_BYTES {
        // A part of a secret would not be recognised.
        bytes.truncate(bytes.iter().rposition(|byte| *byte == b'\n').unwrap_or_default());
        bytes.extend(b"\n[cut off]\n");
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn read(path: &str) -> Result<String, Failure> {
    berth_text::read_file(Path::new(path)).map_err(|error| Failure::failed(format!("cannot read {path}: {error}")))
}

/// Only the values: comments may have old passwords, and the error of the parser quotes the file.
fn configuration(path: &str) -> Result<Value, Failure> {
    toml::from_str(&read(path)?).map_err(|_| Failure::failed(format!("{path} is not valid TOML")))
}
