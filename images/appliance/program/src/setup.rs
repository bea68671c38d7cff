//! `berth-appliance setup`: makes the machine a member of its cluster at its first start.
//!
//! systemd repeats the command until it succeeds, also after a power cut at any point. Each part is skipped if it is done already.

use std::fs;
use std::net::{IpAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use berth_update::{command, problem};
use ipnet::IpNet;
use serde::Deserialize;

use crate::answers::{Answers, MachineRole, Membership};
use crate::settings::Settings;
use crate::{daemon_addresses, network, status, system_files};

pub(crate) const SETUP_DIR: &str = "/etc/berth/setup";
pub(crate) const ANSWERS_FILE: &str = "answers.toml";
pub(crate) const CONTROLLER_CONFIG: &str = "/etc/berth/controller.toml";
const HOST_CONFIG: &str = "/etc/berth/hostd.toml";
const OPERATOR_CONFIG: &str = "/etc/berth/operator/config.yaml";
const AUTHORITY_DIR: &str = "/etc/berth/authority";
/// What the controller's user must own.
const CONTROLLER_FILES: [&str; 3] = ["/etc/berth/tls", AUTHORITY_DIR, "/var/lib/berth/controller"];
/// How long the cluster may take to elect its first leader.
const CLUSTER_TIMEOUT: &str = "10m";

/// Sets the machine up. The console shows the reason if that fails.
pub fn run() -> Result<()> {
    let done = set_up();
    problem::set(done.as_ref().err().map(|error| format!("{error:#}")).as_deref())?;
    done
}

fn set_up() -> Result<()> {
    let dir = Path::new(SETUP_DIR);
    let answers = dir.join(ANSWERS_FILE);
    if answers.exists() {
        join_cluster(dir)?;
        command::output("sync", &[])?;
        fs::remove_file(answers).context("cannot remove the answers")?;
    }
    fs::remove_dir_all(dir).context("cannot remove the files of the installer")
}

fn join_cluster(dir: &Path) -> Result<()> {
    let answers = Answers::parse(&fs::read(dir.join(ANSWERS_FILE)).context("cannot read the answers")?, &[])?;
    let (Some(role), Some(name), Some(membership)) = (answers.role, &answers.name, answers.cluster.membership()) else {
        bail!("the answers are incomplete");
    };
    if role.is_controller() {
        set_up_controller(dir, name.as_str(), &answers, &membership)?;
    }
    if role.is_host() && !Path::new(HOST_CONFIG).exists() {
        let (token, controllers) = match &membership {
            Membership::Token { token, controllers } => ((*token).to_owned(), controllers.to_vec()),
            Membership::New => create_host_token(OPERATOR_CONFIG, name.as_str())?,
            Membership::Files(_) => {
                create_host_token(&dir.join("operator/config.yaml").to_string_lossy(), name.as_str())?
            }
        };
        join("berth-hostd", name.as_str(), &token, &controllers)?;
    }
    let settings = answers.settings();
    if role.is_host() && settings.migration_address().is_some() {
        let config =
            daemon_addresses::host_config(&fs::read_to_string(HOST_CONFIG)?, [&Settings::default(), &settings], &[])?;
        berth_update::file::replace(Path::new(HOST_CONFIG), config.as_bytes())?;
        command::output("systemctl", &["restart", "berth-hostd"])?;
    }
    if membership == Membership::New && role != MachineRole::Host {
        invite_operator()?;
    }
    Ok(())
}

fn set_up_controller(dir: &Path, name: &str, answers: &Answers, membership: &Membership<'_>) -> Result<()> {
    if Path::new(CONTROLLER_CONFIG).exists() {
        // The last step of `join`, which may not have reached the disk.
        let files = CONTROLLER_FILES.iter().filter(|path| Path::new(path).exists());
        return command::run(Command::new("chown").args(["--recursive", "--no-dereference", "berth:"]).args(files))
            .map(drop);
    }
    match membership {
        Membership::New => {
            let files = create_cluster_files(dir, name, answers)?;
            for client in ["operator", "scraper"] {
                move_if_exists(&files.join(client), &Path::new("/etc/berth").join(client))?;
            }
            join_with_bundle(&files.join(format!("bundles/{name}.bundle")), &files.join("authority"))
        }
        Membership::Files(_) => join_with_bundle(&dir.join(format!("{name}.bundle")), &dir.join("authority")),
        Membership::Token { token, controllers } => join("berth-controller", name, token, controllers),
    }
}

/// Creates the keys of a new cluster, and returns their directory. It appears only when it is complete, because `init` cannot
/// continue with a part of them.
fn create_cluster_files(dir: &Path, name: &str, answers: &Answers) -> Result<PathBuf> {
    let files = dir.join("cluster");
    if !files.exists() {
        let address = answers.network.static_address().map_or_else(own_address, |address| Ok(address.addr()))?;
        let unfinished = tempfile::tempdir_in(dir)?;
        let words = ["init", "--name", name, "--address", &address.to_string(), "--out"];
        command::run(Command::new("berth-controller").args(words).arg(unfinished.path()))?;
        command::output("sync", &[])?;
        move_if_exists(&unfinished.keep(), &files)?;
    }
    Ok(files)
}

/// Only the first controller has the directory `authority`.
fn join_with_bundle(bundle: &Path, authority: &Path) -> Result<()> {
    move_if_exists(authority, Path::new(AUTHORITY_DIR))?;
    let mut join = Command::new("berth-controller");
    join.arg("join").arg(bundle);
    if Path::new(AUTHORITY_DIR).exists() {
        join.args(["--authority", AUTHORITY_DIR]);
    }
    command::run(&mut join).map(drop)
}

fn move_if_exists(from: &Path, to: &Path) -> Result<()> {
    if from.exists() {
        fs::rename(from, to).with_context(|| format!("cannot move {} to {}", from.display(), to.display()))?;
    }
    Ok(())
}

/// Runs a daemon's `join`. The token is not visible to other processes.
fn join(program: &str, name: &str, token: &str, controllers: &[String]) -> Result<()> {
    let mut join = Command::new(program);
    join.args(["join", "--name", name]).env("BERTH_JOIN_TOKEN", token);
    for controller in controllers {
        join.args(["--controller", controller]);
    }
    command::run(&mut join).map(drop)
}

/// What `berth` prints about a new token.
#[derive(Deserialize)]
struct NewToken {
    token: String,
    command: String,
    /// Only for an invitation.
    #[serde(default)]
    link: String,
}

/// Runs `berth` as the operator of this configuration.
fn berth(config: &str, words: &[&str]) -> Result<String> {
    let options = ["--timeout", CLUSTER_TIMEOUT, "--output", "json"];
    command::run(Command::new("berth").args(options).args(words).env("BERTH_CONFIG", config))
}

/// Creates a token for this host. Returns it with the addresses of the controllers.
fn create_host_token(config: &str, name: &str) -> Result<(String, Vec<String>)> {
    let text = berth(config, &["host", "add", name])?;
    let NewToken { token, command, .. } = serde_json::from_str(&text).context("cannot read the new token")?;
    Ok((token, controllers_of(&command)))
}

/// The addresses in a `join` command.
fn controllers_of(command: &str) -> Vec<String> {
    let words: Vec<_> = command.split_whitespace().collect();
    words.windows(2).filter(|pair| pair[0] == "--controller").map(|pair| pair[1].to_owned()).collect()
}

/// Shows on the console how the first operator logs in.
fn invite_operator() -> Result<()> {
    let accounts = berth(OPERATOR_CONFIG, &["account", "list"])?;
    if !accounts.contains("\"admin\"") {
        berth(OPERATOR_CONFIG, &["account", "create", "admin", "--role", "cluster-admin"])?;
    }
    let lifetime = format!("{}s", status::INVITATION_LIFETIME.as_secs());
    let text = berth(OPERATOR_CONFIG, &["account", "invite", "admin", "--valid-for", &lifetime])?;
    let NewToken { command, link, .. } = serde_json::from_str(&text).context("cannot read the invitation")?;
    status::set_invitation(&format!("in a browser\n{link}\n\nor with the command line\n{command}"))
}

/// The address from which this machine reaches others. On a network without a default route, its first address.
pub(crate) fn own_address() -> Result<IpAddr> {
    let settings = system_files::current_settings()?;
    // An address for documentation, which exists nowhere. Nothing is sent to it.
    let socket = UdpSocket::bind("0.0.0.0:0").and_then(|socket| socket.connect("192.0.2.1:9").map(|()| socket));
    if let Ok(address) = socket.and_then(|socket| socket.local_addr()) {
        return Ok(address.ip());
    }
    let is_further =
        |address: &IpNet| settings.networks.values().any(|network| network.static_address() == Some(*address));
    let first = network::addresses()?.into_iter().find(|(_, address)| !is_further(address));
    Ok(first.context("this machine has no address yet")?.1.addr())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controllers_are_taken_from_join_command() {
        let command = "berth-hostd join --name h1 --token berth.x --controller 10.0.0.1:7440 --controller c2:7440";
        assert_eq!(controllers_of(command), ["10.0.0.1:7440", "c2:7440"]);
    }
}
