//! Runs kubectl, and compares its output with transcripts.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use berth_integration::{Cli, CommandOutput, World, kubectl_path};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

pub(super) const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/kube");

/// Removes what differs between runs and between versions of kubectl.
const NORMALISE: &str = r"sed -E 's/[0-9-]{10}T[0-9:]{8}Z/TIME/g; s/(^| )([0-9]+[ms])+( |$)/\1AGE\3/g; s/ deleted from \S+ namespace/ deleted/; s/(\S) +/\1 /g; s/ +$//'";

/// A shell with `kubectl` and `berth` as the administrator, in a directory of its own.
pub(super) struct Kubectl {
    cli: Cli,
    program: PathBuf,
    home: tempfile::TempDir,
}

/// `kubectl proxy`, through which a client needs no TLS.
pub(super) struct Proxy {
    pub(super) address: String,
    _process: Child,
}

impl Kubectl {
    pub(super) async fn new(world: &World) -> Self {
        let this = Self { cli: world.cli(), program: kubectl_path(), home: tempfile::tempdir().unwrap() };
        std::os::unix::fs::symlink(&this.program, this.home.path().join("kubectl")).unwrap();
        this.run_ok("berth kubeconfig --file kubeconfig").await;
        this
    }

    pub(super) async fn run(&self, line: &str) -> CommandOutput {
        let prelude =
            format!("set -o pipefail; export HOME=$PWD PATH=$PWD:$PATH KUBECONFIG=$PWD/kubeconfig FILES={FILES}");
        self.cli.run_script(self.home.path(), &format!("{prelude}\n{line}\n")).await
    }

    pub(super) async fn run_ok(&self, line: &str) -> String {
        let output = self.run(line).await;
        assert_eq!(output.exit, Some(0), "{output:#?}");
        output.out
    }

    /// Runs the lines of `NAME.txt` that begin with `$`; the others are their output. `UPDATE_GOLDEN=1` rewrites those.
    pub(super) async fn assert_transcript(&self, name: &str) {
        let path = Path::new(FILES).join(name).with_extension("txt");
        let (expected, mut actual) = (std::fs::read_to_string(&path).unwrap(), String::new());
        for line in expected.lines().filter_map(|line| line.strip_prefix("$ ")) {
            let output = self.run(&format!("{{ {line}; }} 2>&1 | {NORMALISE}")).await;
            writeln!(actual, "{}", format!("$ {line}\n{}", output.out).trim_end()).unwrap();
            if let Some(code) = output.exit.filter(|code| *code != 0) {
                writeln!(actual, "[exit {code}]").unwrap();
            }
        }
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            return std::fs::write(path, actual).unwrap();
        }
        for (actual, expected) in actual.split("\n$ ").zip(expected.split("\n$ ")) {
            assert_eq!(actual, expected, "in {name}.txt");
        }
    }

    /// Starts a proxy to a controller; to the one in the kubeconfig if `server` is empty.
    pub(super) async fn proxy(&self, server: &str) -> Proxy {
        let mut command = Command::new(&self.program);
        command.args(["proxy", "--port=0", "--kubeconfig=kubeconfig", &format!("--server={server}")]);
        let mut process = command
            .current_dir(self.home.path())
            .env_clear()
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let line = BufReader::new(process.stdout.as_mut().unwrap()).lines().next_line().await.unwrap().unwrap();
        Proxy { address: line.rsplit(' ').next().unwrap().to_owned(), _process: process }
    }
}
