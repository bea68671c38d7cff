//! Runs the command line for a caller, within limits of time and memory.
//!
//! It runs as the controller's user, so no field of a manifest may ever name a file (invariant: Manifests name no files).

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use berth_pki::Token;
use berth_proto::v1;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;

const MAX_RUNNING: usize = 4;
const MAX_MEMORY_MIB: u64 = 512;
const MAX_OUTPUT_MIB: u64 = 16;
const TIMEOUT: Duration = Duration::from_secs(600);

/// The accounts for which a command runs.
#[derive(Clone, Default)]
pub(super) struct Turns(Arc<Mutex<BTreeSet<String>>>);

pub(super) struct Turn(Turns, String);

impl Turns {
    pub(super) fn take(&self, account: &str) -> Option<Turn> {
        let mut running = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_free = running.len() < MAX_RUNNING && running.insert(account.to_owned());
        is_free.then(|| Turn(self.clone(), account.to_owned()))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Self(Turns(running), account) = self;
        running.lock().unwrap_or_else(PoisonError::into_inner).remove(account);
    }
}

pub(super) struct CommandLine {
    pub(super) program: PathBuf,
    pub(super) endpoint: String,
    pub(super) token: Token,
    pub(super) arguments: Vec<String>,
    pub(super) input: String,
}

impl CommandLine {
    pub(super) async fn run(self, _turn: Turn) -> io::Result<v1::ManifestsAnswer> {
        let mut command = Command::new("prlimit");
        command
            .arg(format!("--data={}", MAX_MEMORY_MIB << 20))
            .arg("--core=0")
            .arg(&self.program)
            .args(&self.arguments);
        // With both, it reads no configuration, in which it could find another identity.
        command.env_clear().env("BERTH_ENDPOINT", &self.endpoint).env("BERTH_TOKEN", &*self.token.reveal());
        command.current_dir("/").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn()?;
        let (Some(mut stdin), Some(stdout), Some(stderr)) =
            (child.stdin.take(), child.stdout.take(), child.stderr.take())
        else {
            return Err(io::Error::other("it has no pipes"));
        };
        let writing = async move {
            // A command that ends before it has read all says why.
            let _ = stdin.write_all(self.input.as_bytes()).await;
            Ok(())
        };
        let running = async { tokio::try_join!(writing, read_text(stdout), read_text(stderr), child.wait()) };
        let too_long = |_| io::Error::other(format!("it took more than {} s", TIMEOUT.as_secs()));
        let ((), output, messages, status) = tokio::time::timeout(TIMEOUT, running).await.map_err(too_long)??;
        if status.code().is_none() {
            return Err(io::Error::other(format!(
                "it ended with {status}, and may need more than {MAX_MEMORY_MIB} MiB"
            )));
        }
        Ok(v1::ManifestsAnswer { output, messages, failed: !status.success() })
    }
}

async fn read_text(pipe: impl AsyncRead + Unpin) -> io::Result<String> {
    let (mut limited, mut bytes) = (pipe.take(MAX_OUTPUT_MIB << 20), Vec::new());
    limited.read_to_end(&mut bytes).await?;
    if limited.limit() == 0 {
        return Err(io::Error::other(format!("its output has more than {MAX_OUTPUT_MIB} MiB")));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn run(program: &str, input: &str) -> io::Result<v1::ManifestsAnswer> {
        let (token, endpoint) = (Token::generate("ada", [0; 32]).unwrap(), String::new());
        let command =
            CommandLine { program: program.into(), endpoint, token, arguments: Vec::new(), input: input.into() };
        command.run(Turns::default().take("ada").unwrap()).await
    }

    #[tokio::test]
    async fn command_gets_only_the_token_and_has_limits() {
        let environment = run("env", "").await.unwrap().output;
        let names: Vec<_> = environment.lines().filter_map(|line| line.split('=').next()).collect();
        assert_eq!(names, ["BERTH_ENDPOINT", "BERTH_TOKEN"]);
        assert_eq!(run("cat", &"x".repeat(1 << 20)).await.unwrap().output.len(), 1 << 20);
        let answer = run("sh", "ulimit -d >&2; exit 1").await.unwrap();
        assert_eq!((answer.messages.trim(), answer.failed), ("524288", true));
        assert!(run("yes", "").await.unwrap_err().to_string().contains("16 MiB"));
    }

    #[test]
    fn account_has_one_turn_of_four() {
        let turns = Turns::default();
        let taken = ["a", "a", "b", "c", "d", "e"].map(|account| turns.take(account));
        assert_eq!(taken.map(|turn| turn.is_some()), [true, false, true, true, true, false]);
        assert!(turns.take("a").is_some());
    }
}
