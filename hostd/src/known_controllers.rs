//! Stores the addresses of the controllers and the revoked certificates that the leader sent last, so that they are known
//! after a restart.
//!
//! The file is only a help: every controller must prove its identity with its certificate, and a host without the file
//! uses the addresses in its configuration. So an unreadable file is logged and ignored, and replaced when a leader sends
//! new data. A new version is synced under another name and then renamed, so that there is always one complete file.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

const FILE: &str = "controllers.json";
const NEW_FILE: &str = "controllers.json.new";
const VERSION: u32 = 1;

/// Pause before a failed write is tried again.
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug, Serialize, Deserialize)]
struct Content {
    version: u32,
    #[serde(flatten)]
    known: ControllerInfo,
}

/// What the leader sent about the controllers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControllerInfo {
    /// Address of each controller, as `address:port`.
    pub controllers: Vec<String>,
    /// By name of the controller: the first epoch whose certificates are valid. Earlier certificates were revoked.
    #[serde(default)]
    pub ended: BTreeMap<String, u64>,
    /// The trusted CA certificates, in PEM format; empty until a leader sends them. They are not in this file, but stored
    /// with the host's certificate, which may be newer.
    #[serde(skip)]
    pub authorities: String,
}

impl ControllerInfo {
    /// The revoked certificates of controllers, for [`berth_pki::Credentials::add_revocations`].
    pub fn revocations(&self) -> berth_pki::Revocations {
        self.ended.iter().map(|(name, from)| ((berth_pki::Role::Controller, name.clone()), *from)).collect()
    }
}

/// The file `controllers.json`.
#[derive(Clone, Debug)]
pub struct ControllersFile {
    dir: PathBuf,
}

impl ControllersFile {
    /// The file in this directory; it may be missing.
    pub fn in_dir(dir: &Path) -> Self {
        Self { dir: dir.to_owned() }
    }

    /// The stored data; empty if there is none or the file cannot be read.
    pub fn load(&self) -> ControllerInfo {
        let path = self.dir.join(FILE);
        let content = match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice::<Content>(&bytes).map_err(io::Error::from),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return ControllerInfo::default(),
            Err(error) => Err(error),
        };
        match content {
            Ok(Content { version: VERSION, known }) => known,
            Ok(Content { version, .. }) => {
                tracing::warn!(
                    file = %path.display(), version,
                    "unknown file version; until a leader responds, this host knows only the configured controllers \
                     and not which certificates were revoked"
                );
                ControllerInfo::default()
            }
            Err(error) => {
                tracing::warn!(
                    file = %path.display(), %error,
                    "cannot read the file; until a leader responds, this host knows only the configured controllers \
                     and not which certificates were revoked"
                );
                ControllerInfo::default()
            }
        }
    }

    /// Stores the data durably.
    ///
    /// # Errors
    /// The I/O error. The file then remains unchanged.
    pub fn store(&self, info: &ControllerInfo) -> io::Result<()> {
        let content = Content { version: VERSION, known: info.clone() };
        let bytes = serde_json::to_vec(&content).expect("texts can be written as JSON");
        let temporary = self.dir.join(NEW_FILE);
        let mut file = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(&temporary)?;
        file.write_all(&bytes)?;
        file.sync_all()?;
        fs::rename(&temporary, self.dir.join(FILE))?;
        File::open(&self.dir)?.sync_all()
    }

    /// Starts a task that stores the latest value that was sent. It ends when the sender is dropped. Must be called
    /// within a tokio runtime.
    pub(crate) fn start_writer(self) -> watch::Sender<ControllerInfo> {
        let (sender, mut updates) = watch::channel(self.load());
        berth_telemetry::tasks::spawn("list of controllers", async move {
            while updates.changed().await.is_ok() {
                loop {
                    let newest = updates.borrow_and_update().clone();
                    let Err(error) = self.store_async(newest).await else { break };
                    tracing::warn!(
                        folder = %self.dir.display(), %error,
                        "cannot store the addresses and revoked certificates of the controllers; retrying"
                    );
                    if tokio::time::timeout(WRITE_RETRY_DELAY, updates.changed())
                        .await
                        .is_ok_and(|changed| changed.is_err())
                    {
                        return;
                    }
                }
            }
        });
        sender
    }

    /// Stores the data on a thread for blocking work.
    async fn store_async(&self, info: ControllerInfo) -> io::Result<()> {
        let this = self.clone();
        spawn_blocking(move || this.store(&info)).await.map_err(io::Error::other)?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn controller_info(all: &[&str]) -> ControllerInfo {
        let controllers = all.iter().map(|address| (*address).to_owned()).collect();
        ControllerInfo { controllers, ended: [("c9".to_owned(), 7)].into(), authorities: String::new() }
    }

    #[test]
    fn newest_list_is_loaded_after_restart() {
        let dir = tempfile::tempdir().unwrap();
        let file = ControllersFile::in_dir(dir.path());
        assert_eq!(file.load(), ControllerInfo::default());
        for list in [controller_info(&["c1:7440", "c2:7440"]), controller_info(&["c3:7440"])] {
            file.store(&list).unwrap();
            assert_eq!(ControllersFile::in_dir(dir.path()).load(), list);
        }
        let files: Vec<_> = fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().file_name()).collect();
        assert_eq!(files, [FILE]);
    }

    #[test]
    fn invalid_file_is_ignored_and_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let file = ControllersFile::in_dir(dir.path());
        for bad in ["", "{\"version\":1,\"controllers\":[\"c1:7", "{\"version\":2,\"controllers\":[\"c1:7440\"]}", "[]"]
        {
            fs::write(dir.path().join(FILE), bad).unwrap();
            assert_eq!(file.load(), ControllerInfo::default(), "{bad}");
        }
        file.store(&controller_info(&["c1:7440"])).unwrap();
        assert_eq!(file.load(), controller_info(&["c1:7440"]));
    }

    #[test]
    fn interrupted_write_keeps_previous_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = ControllersFile::in_dir(dir.path());
        file.store(&controller_info(&["c1:7440"])).unwrap();
        fs::write(dir.path().join(NEW_FILE), "{\"version\":1,\"contr").unwrap();
        assert_eq!(file.load(), controller_info(&["c1:7440"]));
        file.store(&controller_info(&["c2:7440"])).unwrap();
        assert_eq!(file.load(), controller_info(&["c2:7440"]));
    }

    #[tokio::test]
    async fn newest_list_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let file = ControllersFile::in_dir(dir.path());
        let sender = file.clone().start_writer();
        for number in 1..=9 {
            sender.send_replace(controller_info(&[&format!("c{number}:7440")]));
        }
        let written = async {
            while file.load() != controller_info(&["c9:7440"]) {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), written).await.unwrap();
    }
}
