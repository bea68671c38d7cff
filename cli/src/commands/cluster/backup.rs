//! `berth cluster backup`. The file gets its final name only when it is complete.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, IsTerminal as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::client::Channel;
use berth_frame::backup::{Header, Reader};
use berth_model::{Bytes, Timestamp};
use berth_proto::v1;
use berth_proto::v1::backup_service_client::BackupServiceClient;
use serde::Serialize;

use super::super::Session;
use crate::args::Global;
use crate::client::{ATTEMPT_TIMEOUT, AttemptError, MAX_RESPONSE_BYTES, RetryDecision, classify};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::input;
use crate::printer::Printer;
use crate::render;

/// Timeout for the next chunk. Controllers read chunks from memory.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// Contents of a backup file.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
struct BackupView {
    file: String,
    cluster: String,
    incarnation: u64,
    revision: u64,
    made_at: String,
    made_by: String,
    program: String,
    vms: u64,
    hosts: u64,
    images: u64,
    changes: u64,
    bytes: u64,
    digest: String,
    /// Names of the sealing keys that decrypt its secrets. The backup does not contain these keys.
    needs_keys: Vec<String>,
}

impl BackupView {
    fn new(file: &Path, head: Header, bytes: u64) -> Self {
        use std::fmt::Write as _;
        let mut digest = String::new();
        for byte in head.digest {
            write!(digest, "{byte:02x}").expect("writing to a string cannot fail");
        }
        Self {
            file: file.display().to_string(),
            cluster: head.cluster,
            incarnation: head.incarnation,
            revision: head.revision,
            made_at: Timestamp::from_millis(head.made_at_ms).to_string(),
            made_by: head.made_by,
            program: head.program,
            vms: head.vms,
            hosts: head.hosts,
            images: head.images,
            changes: head.history,
            bytes,
            digest,
            needs_keys: head.key_ids,
        }
    }

    fn text(&self) -> String {
        let keys = if self.needs_keys.is_empty() { "none".to_owned() } else { self.needs_keys.join(", ") };
        render::fields(&[
            ("File", self.file.clone()),
            ("Cluster", format!("{}, incarnation {}", self.cluster, self.incarnation)),
            ("Revision", self.revision.to_string()),
            ("Made", format!("{} by {} (version {})", self.made_at, self.made_by, self.program)),
            (
                "Holds",
                format!("{} VMs, {} hosts, {} images, {} changes", self.vms, self.hosts, self.images, self.changes),
            ),
            ("State", Bytes(self.bytes).to_string()),
            ("Digest", self.digest.clone()),
            ("Needs keys", keys),
        ])
    }
}

const SEALING_KEY_WARNING: &str = "the backup contains encrypted secrets but NOT the key that decrypts them: store a copy of the sealing key file \
                       (sealing_key in controller.toml) elsewhere, or the secrets are lost with the controllers";

pub(in crate::commands) async fn run(mut session: Session<'_>, file: PathBuf) -> Result<ExitStatus, Failure> {
    if file == Path::new("-") {
        return write_to_stdout(session).await;
    }
    if file.exists() {
        return Err(Failure::usage(format!("{} already exists, and a backup never overwrites a file", file.display()))
            .hint("choose another file name"));
    }
    let temp_file = temp_path(&file);
    let taken = download(&mut session, &temp_file).await;
    let checked = match taken {
        Ok(()) => verify_file(&temp_file).and_then(|checked| move_to_final_name(&temp_file, &file).map(|()| checked)),
        Err(failure) => Err(failure),
    };
    let (head, bytes) = checked.inspect_err(|_| {
        // An incomplete backup is useless. If it cannot be removed, its name `*.partial` shows what it is.
        let _ = fs::remove_file(&temp_file);
    })?;
    let view = BackupView::new(&file, head, bytes);
    session.print(&view, |_| view.text())?;
    session.printer.print_note(SEALING_KEY_WARNING);
    Ok(ExitStatus::Ok)
}

/// Writes nothing before the backup is complete and verified, because a pipe cannot take back what it was given.
async fn write_to_stdout(mut session: Session<'_>) -> Result<ExitStatus, Failure> {
    if io::stdout().is_terminal() {
        return Err(Failure::usage("a backup is binary data and is not written to a terminal")
            .hint("redirect the output to a file or a program, or name a file"));
    }
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("backup");
    download(&mut session, &path).await?;
    let (header, bytes) = verify_file(&path)?;
    io::copy(&mut File::open(&path)?, &mut io::stdout().lock())?;
    session.printer.print_note(BackupView::new(Path::new("standard output"), header, bytes).text().trim_end());
    session.printer.print_note(SEALING_KEY_WARNING);
    Ok(ExitStatus::Ok)
}

pub(in crate::commands) fn verify(global: &Global, printer: &mut Printer, file: &Path) -> Result<ExitStatus, Failure> {
    let (head, bytes) = verify_file(file)?;
    let name = if file == Path::new("-") { Path::new("standard input") } else { file };
    let view = BackupView::new(name, head, bytes);
    let text = render::output(global.output, &view, || view.text())?;
    printer.print_data(&text)?;
    printer.print_note(SEALING_KEY_WARNING);
    Ok(ExitStatus::Ok)
}

fn verify_file(file: &Path) -> Result<(Header, u64), Failure> {
    let opened = input::open(file).map_err(|error| file_failure("open", file, &error))?;
    Reader::open(BufReader::new(opened)).and_then(Reader::verify).map_err(|error| {
        if error.kind() == io::ErrorKind::InvalidData {
            Failure::failed(format!("{}: {error}", file.display()))
                .code("BE-5032")
                .hint("create a new backup, or use an older one")
        } else {
            file_failure("read", file, &error)
        }
    })
}

/// Temporary name of a backup until it is complete.
fn temp_path(file: &Path) -> PathBuf {
    let mut name = file.file_name().unwrap_or_default().to_owned();
    name.push(".partial");
    file.with_file_name(name)
}

/// Writes the backup of the first controller that provides one.
async fn download(session: &mut Session<'_>, temp_file: &Path) -> Result<(), Failure> {
    let mut out = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(temp_file)
        .map_err(|error| file_failure("create", temp_file, &error))?;
    let mut last = String::new();
    for _ in 0..session.client.endpoint_count() {
        let attempt_error = match session.client.channel(ATTEMPT_TIMEOUT).await {
            Ok(channel) => match receive_chunks(channel, &mut out).await {
                Ok(()) => {
                    out.sync_all().map_err(|error| file_failure("sync", temp_file, &error))?;
                    return Ok(());
                }
                Err(BackupError::Local(error)) => return Err(file_failure("write", temp_file, &error)),
                Err(BackupError::Remote(attempt_error)) => attempt_error,
            },
            Err(attempt_error) => attempt_error,
        };
        if let RetryDecision::Final(failure) = classify(session.client.current_address(), &attempt_error) {
            return Err(failure);
        }
        last = format!("{}: {}", session.client.current_address(), attempt_error.summary());
        session.client.use_next_controller();
        out.set_len(0).map_err(|error| file_failure("truncate", temp_file, &error))?;
        io::Seek::rewind(&mut out).map_err(|error| file_failure("rewind", temp_file, &error))?;
    }
    Err(Failure::new(ExitStatus::Unavailable, format!("no controller provided a backup; last error: {last}"))
        .code("BE-5001")
        .hint("check that the controllers are reachable and that there is a leader: 'berth cluster status'"))
}

enum BackupError {
    Local(io::Error),
    Remote(AttemptError),
}

async fn receive_chunks(channel: Channel, out: &mut File) -> Result<(), BackupError> {
    let remote_error = |status: tonic::Status| BackupError::Remote(AttemptError::from_status(&status));
    let mut client = BackupServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES);
    let response = tokio::time::timeout(CHUNK_TIMEOUT, client.backup(v1::BackupRequest {})).await;
    let mut pieces =
        response.map_err(|_| BackupError::Remote(AttemptError::Timeout))?.map_err(remote_error)?.into_inner();
    loop {
        let next = tokio::time::timeout(CHUNK_TIMEOUT, pieces.message()).await;
        match next.map_err(|_| BackupError::Remote(AttemptError::Timeout))?.map_err(remote_error)? {
            Some(v1::BackupPiece { bytes }) => out.write_all(&bytes).map_err(BackupError::Local)?,
            None => return Ok(()),
        }
    }
}

/// Renames a complete backup to its final name, unless that name was taken in the meantime.
fn move_to_final_name(temp_file: &Path, file: &Path) -> Result<(), Failure> {
    fs::hard_link(temp_file, file).map_err(|error| file_failure("rename the backup to", file, &error))?;
    fs::remove_file(temp_file).map_err(|error| file_failure("remove", temp_file, &error))?;
    let dir = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."));
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(|error| file_failure("sync", dir, &error))
}

fn file_failure(action: &str, file: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!("cannot {action} {}: {error}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use berth_frame::backup::Writer;

    fn write_test_backup(dir: &Path) -> PathBuf {
        let file = dir.join("berth.backup");
        let head = Header { cluster: "lab".into(), revision: 7, key_ids: vec!["k1".into()], ..Header::default() };
        let mut writer = Writer::new(File::create(&file).unwrap(), &head).unwrap();
        writer.write_all(b"state").unwrap();
        writer.finish().unwrap();
        file
    }

    fn global() -> Global {
        Global::default()
    }

    #[test]
    fn verify_prints_summary_and_key_warning() {
        let dir = tempfile::tempdir().unwrap();
        let file = write_test_backup(dir.path());
        let (mut printer, out, err) = Printer::to_memory();
        verify(&global(), &mut printer, &file).unwrap();
        assert!(out.text().contains("lab, incarnation 0") && out.text().contains("k1"), "{}", out.text());
        assert!(err.text().contains("NOT the key"), "{}", err.text());
    }

    #[test]
    fn damaged_backup_is_rejected_with_code() {
        let dir = tempfile::tempdir().unwrap();
        let file = write_test_backup(dir.path());
        let mut bytes = fs::read(&file).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(&file, &bytes).unwrap();
        assert_eq!(verify_file(&file).unwrap_err().code_text(), Some("BE-5032"));
        assert_eq!(verify_file(&dir.path().join("none")).unwrap_err().code_text(), None);
    }

    #[test]
    fn existing_file_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let file = write_test_backup(dir.path());
        let temp_file = temp_path(&file);
        fs::copy(&file, &temp_file).unwrap();
        fs::write(&file, "somebody else's").unwrap();
        assert!(move_to_final_name(&temp_file, &file).is_err());
        assert_eq!(fs::read(&file).unwrap(), b"somebody else's");
    }
}
