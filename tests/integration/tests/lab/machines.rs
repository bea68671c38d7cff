//! Sets up controllers on empty machines with the same commands as an operator.

use std::path::PathBuf;
use std::time::Duration;

use berth_integration::{Cli, World, run_controller, wait_until};
use serde_json::Value;

/// Timeout until a new controller has caught up and can vote, on a busy machine.
pub(crate) const PROMOTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Machines of a lab, some of them still empty.
pub(crate) struct Machines {
    pub(crate) world: World,
    authority_dir: PathBuf,
}

impl Machines {
    /// Empty machines; the cluster will be created on the first one.
    pub(crate) fn new(world: World) -> Self {
        let authority = world.lab().member_dir("c1").unwrap().join("authority");
        Self { world, authority_dir: authority }
    }

    /// Machines of a lab that has already created a cluster on the first one.
    pub(crate) fn with_cluster(world: World) -> Self {
        let authority = world.lab().state_dir().join("ca");
        Self { world, authority_dir: authority }
    }

    pub(crate) fn machine_dir(&self, name: &str) -> PathBuf {
        self.world.lab().member_dir(name).unwrap()
    }

    pub(crate) fn address(&self, name: &str) -> String {
        self.world.lab().member(name).unwrap().address.to_string()
    }

    /// Arguments that put a controller's files where the lab expects them.
    fn path_args(&self, name: &str) -> Vec<String> {
        let dir = self.machine_dir(name);
        ["--root".into(), dir.display().to_string(), "--data-dir".into(), dir.join("data").display().to_string()].into()
    }

    pub(crate) async fn run_controller(&self, name: &str, arguments: &[&str]) -> String {
        let place = self.path_args(name);
        let all: Vec<&str> = arguments.iter().copied().chain(place.iter().map(String::as_str)).collect();
        let output = run_controller(&all).await;
        assert_eq!(output.exit, Some(0), "{output:#?}");
        output.out
    }

    /// Unpacks a bundle on its machine and starts the controller there.
    pub(crate) async fn join(&self, name: &str, bundle: &str) {
        self.run_controller(name, &["join", bundle]).await;
        self.world.start(name);
    }

    /// Creates a cluster with one controller, and returns the operator's command line.
    pub(crate) async fn create_cluster(&self) -> Cli {
        self.run_controller("c1", &["init", "--name", "c1", "--address", &self.address("c1"), "--domain", "rack-1"])
            .await;
        self.world.start("c1");
        Cli::new(self.machine_dir("c1").join("operator/config.yaml"))
    }

    /// Adds a controller as an operator does: runs the command, which waits, and meanwhile sets up the new machine.
    pub(crate) async fn add(&self, cli: &Cli, name: &str, more: &[&str]) {
        let (bundle, address) = (self.machine_dir("c1").join(format!("{name}.bundle")), self.address(name));
        let (bundle, authority) = (bundle.display().to_string(), self.authority_dir.display().to_string());
        let key = self.machine_dir("c1").join("sealing.key").display().to_string();
        let arguments =
            ["cluster", "member", "add", name, "--address", &address, "--authority", &authority, "--out", &bundle];
        let arguments = [&arguments[..], &["--sealing-key", &key], more].concat();
        let joining = async {
            wait_until("the bundle exists", PROMOTION_TIMEOUT, async || {
                if PathBuf::from(&bundle).exists() { Ok(()) } else { Err("there is no such file".to_owned()) }
            })
            .await;
            self.join(name, &bundle).await;
        };
        let (output, ()) = tokio::join!(cli.run_ok(&arguments), joining);
        assert_eq!(output, format!("{name} is now a voter\n"));
    }

    /// Adds a controller with a token, by the command that `berth cluster member add` prints.
    pub(crate) async fn add_by_token(&self, cli: &Cli, name: &str, more: &[&str]) {
        let arguments = ["cluster", "member", "add", name, "--address", &self.address(name), "--no-wait"];
        let output = cli.run_ok(&[&arguments[..], more].concat()).await;
        let command = output.lines().next().unwrap().strip_prefix("berth-controller ").unwrap();
        self.run_controller(name, &command.split_whitespace().collect::<Vec<_>>()).await;
        self.world.start(name);
        assert_eq!(cli.run_ok(&["cluster", "member", "promote", name]).await, format!("{name} is now a voter\n"));
    }

    /// Removes all files of a machine, and its bundle.
    pub(crate) fn wipe(&self, name: &str) {
        std::fs::remove_dir_all(self.machine_dir(name)).unwrap();
        std::fs::create_dir(self.machine_dir(name)).unwrap();
        std::fs::remove_file(self.machine_dir("c1").join(format!("{name}.bundle"))).unwrap();
    }
}

pub(crate) async fn cluster_status(cli: &Cli) -> Value {
    cli.run_json(&["cluster", "status"]).await
}

pub(crate) fn matching_names<'a>(status: &'a Value, of: &str, expected: impl Fn(&Value) -> bool) -> Vec<&'a str> {
    let all = status[of].as_array().unwrap().iter().filter(|one| expected(one));
    all.map(|one| one[if of == "warnings" { "kind" } else { "name" }].as_str().unwrap()).collect()
}

pub(crate) fn voters(status: &Value) -> Vec<&str> {
    matching_names(status, "members", |member| member["voter"] == true)
}
