//! Arguments of the `berth vm` commands that connect to a guest: console, agent, screen, ports and ssh.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

#[expect(clippy::struct_excessive_bools, reason = "each is a switch that a person sets or does not")]
#[derive(Args, Debug, Default)]
pub(crate) struct Console {
    /// Name of the VM
    pub(crate) name: String,
    /// Print the output until TEXT appears, then exit; fail if it does not appear within --timeout [default: 180s]
    #[arg(long, value_name = "TEXT")]
    pub(crate) until: Option<String>,
    /// Only watch, without sending input; several clients can watch at the same time
    #[arg(long)]
    pub(crate) read_only: bool,
    /// Take over write access; this ends the session of the client that has it
    #[arg(long, conflicts_with = "read_only")]
    pub(crate) take_over: bool,
    /// File to send to the console; `-` is standard input, which is otherwise only read on a terminal
    #[arg(long, value_name = "FILE", conflicts_with_all = ["read_only", "log"])]
    pub(crate) input: Option<PathBuf>,
    /// Skip the output since the VM was started, and show only new output
    #[arg(long)]
    pub(crate) new: bool,
    /// Print the last 64 KiB of output, also of earlier runs, and exit; the VM need not be running
    #[arg(long, conflicts_with_all = ["until", "take_over", "new"])]
    pub(crate) log: bool,
}

// A VM may have the name `help`.
#[derive(Args, Debug)]
#[command(disable_help_subcommand = true)]
pub(crate) struct Agent {
    /// Name of the VM
    pub(crate) name: String,
    #[command(subcommand)]
    pub(crate) verb: AgentVerb,
}

#[derive(Subcommand, Debug)]
pub(crate) enum AgentVerb {
    /// Show what the guest reports: operating system, addresses, file systems and users
    Info,
    /// Freeze the guest's file systems, so that its disks can be copied consistently
    Freeze {
        /// Thaw the file systems after this time, at most 10m, even if this program has ended
        #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse, default_value = "1m")]
        thaw_after: Duration,
    },
    /// Thaw the guest's file systems
    Thaw,
    /// Run a program in the guest, usually as root, and exit with its exit code
    Exec {
        /// Maximum time to wait, at most 10m; a program that runs longer continues, but its output is lost
        #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse, default_value = "1m")]
        within: Duration,
        /// File to use as standard input of the program; `-` is the standard input of this command
        #[arg(long, value_name = "FILE")]
        input: Option<PathBuf>,
        /// Program and its arguments; they are not interpreted by a shell
        #[arg(last = true, required = true, value_name = "COMMAND")]
        command: Vec<String>,
    },
    /// Set the guest's clock to the time of its host
    SetTime,
}

#[derive(Args, Debug)]
pub(crate) struct Screenshot {
    /// Name of the VM
    pub(crate) name: String,
    /// PNG file to write; `-` is standard output
    pub(crate) file: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct Vnc {
    /// Name of the VM
    pub(crate) name: String,
    /// Local address for VNC clients, where port 0 selects a free port; anyone who can connect to it can use the screen
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:0")]
    pub(crate) listen: SocketAddr,
    /// VNC viewer to start with the argument `ADDRESS::PORT`, as for `vncviewer`; this command ends when it exits
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) viewer: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct PortForward {
    /// Name of the VM
    pub(crate) name: String,
    /// Local port and port of the guest, or one number for both; local port 0 selects a free port
    #[arg(required_unless_present = "stdio", value_name = "LOCAL:GUEST", value_parser = parse_port_pair)]
    pub(crate) ports: Vec<(u16, u16)>,
    /// Local address to listen on; anyone who can connect to it can reach the guest
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1")]
    pub(crate) address: IpAddr,
    /// Connect standard input and output to this port of the guest, instead of listening
    #[arg(
        long,
        value_name = "PORT",
        conflicts_with_all = ["ports", "address"],
        value_parser = clap::value_parser!(u16).range(1..)
    )]
    pub(crate) stdio: Option<u16>,
    /// Fail unless the VM has this UID
    #[arg(long, value_name = "UID")]
    pub(crate) expected_uid: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct Ssh {
    /// Name of the VM, and the user to log in as
    #[arg(value_name = "[USER@]NAME")]
    pub(crate) target: String,
    /// Port of the SSH server in the guest
    #[arg(long, value_name = "PORT", default_value = "22", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) port: u16,
    /// Private key to log in with
    #[arg(short, long, value_name = "FILE", value_parser = crate::input::parse_regular_path)]
    pub(crate) identity: Option<PathBuf>,
    /// Option for ssh, in the form of its configuration file; may be repeated
    #[arg(long = "ssh-option", value_name = "KEY=VALUE")]
    pub(crate) options: Vec<String>,
    /// Command to run in the guest instead of a shell; as with ssh, it reads standard input
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
}

fn parse_port_pair(text: &str) -> Result<(u16, u16), String> {
    let (local, guest) = text.split_once(':').unwrap_or((text, text));
    let pair = local.parse().ok().zip(guest.parse().ok().filter(|guest| *guest != 0));
    pair.ok_or_else(|| format!("{text:?} is not LOCAL:GUEST with valid port numbers, such as 8080:80"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_pair_accepts_one_or_two_ports() {
        let read = |text| parse_port_pair(text).ok();
        assert_eq!([read("8080:80"), read("0:80"), read("80")], [Some((8080, 80)), Some((0, 80)), Some((80, 80))]);
        for bad in ["", ":", "80:", ":80", "80:0", "0", "65536:1", "a:b", "1:2:3"] {
            assert_eq!(read(bad), None, "{bad}");
        }
    }
}
