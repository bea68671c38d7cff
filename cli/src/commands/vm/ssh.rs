//! `berth vm ssh`: runs the local ssh client with a connection through the cluster.
//!
//! ssh opens the connection by running this program again. The guest's host key is bound to the VM's UID, in a separate
//! known_hosts file: a new VM with the name of an old one causes no false warning.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use berth_model::{Name, VmUid};

use super::super::{Session, require_field};
use super::forward::running_vm_uid;
use crate::args::access::Ssh;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::settings;

/// Where and how ssh connects.
struct SshTarget<'a> {
    /// Path of this program.
    program_path: &'a Path,
    /// File with the host keys of guests.
    known_hosts: &'a Path,
    name: &'a Name,
    uid: VmUid,
    port: u16,
    /// Value of the global option `--timeout`, which the proxy command gets too.
    timeout: Option<Duration>,
}

/// Replaces this process with ssh.
pub(in crate::commands) async fn run(mut session: Session<'_>, ssh: Ssh) -> Result<ExitStatus, Failure> {
    let Ssh { target, port, identity, options, command } = ssh;
    let (user, name) = match target.rsplit_once('@') {
        Some((user, name)) => (Some(user), name),
        None => (None, target.as_str()),
    };
    let name = name.parse::<Name>().map_err(|error| Failure::failed(error.to_string()).code("BE-1001"))?;
    // Name and UID become part of a shell command, so both are parsed first.
    let uid = require_field(running_vm_uid(&mut session, name.as_str(), None).await?.parse().ok(), "uid")?;
    let global = &session.global;
    let config = settings::config_path(global)?;
    let (own, known_hosts) = (std::env::current_exe()?, config.with_file_name("known_hosts"));
    let ssh_target =
        SshTarget { program_path: &own, known_hosts: &known_hosts, name: &name, uid, port, timeout: global.timeout };
    let mut ssh = Command::new("ssh");
    // ssh uses the first value of an option, so the options of the user come first.
    ssh.args(options.iter().flat_map(|option| ["-o", option])).args(ssh_target.options()?);
    // The program that ssh starts needs the same global options.
    ssh.env("BERTH_CONFIG", &config).env("BERTH_PROJECT", &global.project);
    ssh.envs(global.cluster.as_ref().map(|cluster| ("BERTH_CLUSTER", cluster)));
    ssh.envs(global.token.as_ref().map(|token| ("BERTH_TOKEN", token)));
    if !global.endpoint.is_empty() {
        ssh.env("BERTH_ENDPOINT", global.endpoint.join(","));
    }
    ssh.args(identity.iter().flat_map(|file| ["-i".as_ref(), file.as_os_str()]));
    ssh.args(user.iter().flat_map(|user| ["-l", user]));
    // ssh also accepts options after the host name, unless `--` ends them; a command may begin with a hyphen.
    ssh.args(["--", name.as_str()]).args(command);
    let error = ssh.exec();
    Err(Failure::failed(format!("cannot run ssh: {error}")).hint("install an OpenSSH client"))
}

impl SshTarget<'_> {
    /// The ssh options for the connection and the expected host key.
    fn options(&self) -> Result<Vec<String>, Failure> {
        let Self { program_path: own, known_hosts, name, uid, port, timeout } = self;
        let own = escape_path(own)?.replace('\'', r"'\''");
        let timeout = timeout.map_or_default(|timeout| format!(" --timeout {}ms", timeout.as_millis()));
        let options = [
            format!("ProxyCommand='{own}' --quiet{timeout} vm port-forward {name} --expected-uid {uid} --stdio {port}"),
            format!("UserKnownHostsFile=\"{}\"", escape_path(known_hosts)?),
            // Each port may belong to another SSH server.
            format!("HostKeyAlias=berth-{uid}-{port}"),
            "StrictHostKeyChecking=accept-new".to_owned(),
            "CheckHostIP=no".to_owned(),
            // A shared connection with the same name may lead to a VM of another cluster.
            "ControlPath=none".to_owned(),
        ];
        Ok(options.into_iter().flat_map(|option| ["-o".to_owned(), option]).collect())
    }
}

/// Formats a path for ssh, which expands percent signs.
fn escape_path(path: &Path) -> Result<String, Failure> {
    let invalid = || {
        Failure::failed(format!("ssh does not accept the path {}", path.display()))
            .hint("use a path without quotes, backslashes and $")
    };
    let plain = path.to_str().filter(|path| !path.contains(['"', '$', '\\', '\n']));
    plain.map(|path| path.replace('%', "%%")).ok_or_else(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ssh_options_quote_paths() {
        let ssh_target = SshTarget {
            program_path: Path::new("/opt/it's 100%/berth"),
            known_hosts: Path::new("/home/a b/known_hosts"),
            name: &"web-1".parse().unwrap(),
            uid: "u1".parse().unwrap(),
            port: 22,
            timeout: Some(Duration::from_secs(5)),
        };
        insta::assert_snapshot!(ssh_target.options().unwrap().join("\n"), @r#"
        -o
        ProxyCommand='/opt/it'\''s 100%%/berth' --quiet --timeout 5000ms vm port-forward web-1 --expected-uid u1 --stdio 22
        -o
        UserKnownHostsFile="/home/a b/known_hosts"
        -o
        HostKeyAlias=berth-u1-22
        -o
        StrictHostKeyChecking=accept-new
        -o
        CheckHostIP=no
        -o
        ControlPath=none
        "#);
        let invalid = SshTarget { known_hosts: Path::new("/home/$HOME/known_hosts"), ..ssh_target };
        assert!(invalid.options().is_err());
    }
}
