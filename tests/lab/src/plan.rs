//! Names, addresses and paths of a lab, which all follow from its number and its state directory.
//!
//! Nothing here accesses the machine, so the parts of a crashed lab can be named without any record of them.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::Error;

/// Lab numbers are below this; the number is the third byte of the lab's addresses.
pub(crate) const MAX_LABS: u8 = 200;
/// Controllers have the addresses `.11` to `.19`, hosts `.21` to `.220`.
const MAX_CONTROLLERS: u8 = 9;
const MAX_HOSTS: u8 = 200;

/// The default ports; labs differ only by address.
const API_PORT: u16 = 7440;
const RAFT_PORT: u16 = 7441;
const METRICS_PORT: u16 = 7442;
const HOSTD_PORT: u16 = 7443;

/// The programs that a lab runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binaries {
    pub controller: PathBuf,
    pub hostd: PathBuf,
    pub libvirtd: PathBuf,
    /// `berth-lab`, which is the watchdog of hosts with a keeper.
    #[serde(default)]
    pub lab: PathBuf,
}

impl Binaries {
    /// Berth's programs in this directory, and the machine's libvirtd.
    pub fn in_dir(dir: &Path) -> Self {
        Self {
            controller: dir.join("berth-controller"),
            hostd: dir.join("berth-hostd"),
            lab: dir.join("berth-lab"),
            libvirtd: crate::tool::find_program("libvirtd").unwrap_or_else(|| PathBuf::from("/usr/sbin/libvirtd")),
        }
    }
}

/// What each host may use of the machine that all hosts share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostSlice {
    /// CPU threads as a list, such as `0-3,8`.
    pub cpus: String,
    /// Memory in MiB, including hugepages.
    pub memory_mib: u64,
    pub hugepages_2m: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberKind {
    Controller,
    Host,
}

/// A controller or a host of the lab.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Name of the member, such as `c1` or `h1`.
    pub name: String,
    /// Number among the controllers or hosts, starting at 1.
    pub id: u8,
    pub kind: MemberKind,
    /// Address in the lab's network.
    pub address: Ipv4Addr,
    /// Whether this is an empty machine: no configuration, no keys and no processes until someone installs them.
    #[serde(default)]
    pub empty: bool,
}

impl Member {
    /// Address of its API.
    pub fn api_address(&self) -> SocketAddr {
        let port = match self.kind {
            MemberKind::Controller => API_PORT,
            MemberKind::Host => HOSTD_PORT,
        };
        SocketAddrV4::new(self.address, port).into()
    }

    /// Address of a controller's metrics.
    pub fn metrics_address(&self) -> SocketAddr {
        SocketAddrV4::new(self.address, METRICS_PORT).into()
    }

    /// UUID of the machine, which a host with a keeper reports.
    pub fn machine_uuid(&self) -> String {
        format!("6c616200-0000-4000-8000-{:012x}", self.address.to_bits())
    }

    /// Address for connections from other controllers.
    pub(crate) fn raft_address(&self) -> SocketAddr {
        SocketAddrV4::new(self.address, RAFT_PORT).into()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    Controller,
    Hostd,
    Libvirtd,
    /// Keeps a host's mount and UTS namespaces alive while everything else on it is killed and restarted.
    Namespaces,
    /// A host's mount of the share.
    Share,
    Watchdog,
    Keeper,
}

/// A process of the lab: its name, and the member that it runs on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) name: String,
    pub(crate) program: Program,
    pub(crate) member: Member,
}

/// A lab, as described by a file in its state directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) number: u8,
    pub(crate) cluster: String,
    pub(crate) state_dir: PathBuf,
    pub(crate) keep: bool,
    pub(crate) slice: HostSlice,
    pub(crate) liveness_percent: u16,
    #[serde(default)]
    pub(crate) has_keepers: bool,
    #[serde(default)]
    pub(crate) has_share: bool,
    pub(crate) binaries: Binaries,
    pub(crate) members: Vec<Member>,
}

/// The members of lab `number`. The last `empty` controllers are empty machines.
pub(crate) fn build_members(number: u8, formed: u8, empty: u8, hosts: u8) -> Result<Vec<Member>, Error> {
    let controllers = formed.saturating_add(empty);
    for (what, limit, requested) in [("controllers", MAX_CONTROLLERS, controllers), ("hosts", MAX_HOSTS, hosts)] {
        if requested > limit {
            return Err(Error::TooManyMembers { member_kind: what, limit, requested });
        }
    }
    let member = |kind, id, letter, first: u8| Member {
        name: format!("{letter}{id}"),
        id,
        kind,
        address: Ipv4Addr::new(10, 88, number, first + id),
        empty: kind == MemberKind::Controller && id > formed,
    };
    Ok((1..=controllers)
        .map(|id| member(MemberKind::Controller, id, 'c', 10))
        .chain((1..=hosts).map(|id| member(MemberKind::Host, id, 'h', 20)))
        .collect())
}

/// Prefix of the names of all network namespaces of lab `number`.
pub(crate) fn namespace_prefix(number: u8) -> String {
    format!("bl{number}-")
}

/// Name of the link to the lab's network in the machine's own namespace.
pub(crate) fn root_link(number: u8) -> String {
    format!("bl{number}")
}

/// The machine's own address in the lab's network.
pub(crate) fn root_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 88, number, 1)
}

impl Plan {
    pub(crate) fn members_of_kind(&self, kind: MemberKind) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(move |member| member.kind == kind)
    }

    /// The controllers that the lab sets up.
    pub(crate) fn configured_controllers(&self) -> impl Iterator<Item = &Member> {
        self.members_of_kind(MemberKind::Controller).filter(|member| !member.empty)
    }

    pub(crate) fn member(&self, name: &str) -> Result<&Member, Error> {
        self.members.iter().find(|member| member.name == name).ok_or_else(|| Error::NoSuchName(name.to_owned()))
    }

    /// Every process, in the order in which they are started.
    pub(crate) fn processes(&self) -> Vec<Process> {
        let on = |kind, program, suffix: &str| -> Vec<Process> {
            let named = |member: &Member| format!("{}{suffix}", member.name);
            self.members_of_kind(kind)
                .map(|member| Process { name: named(member), program, member: member.clone() })
                .collect()
        };
        let mut all = on(MemberKind::Host, Program::Namespaces, "-namespaces");
        if self.has_share {
            all.extend(on(MemberKind::Host, Program::Share, "-share"));
        }
        if self.has_keepers {
            all.extend(on(MemberKind::Host, Program::Watchdog, "-watchdog"));
            all.extend(on(MemberKind::Host, Program::Keeper, "-keeper"));
        }
        all.extend(on(MemberKind::Host, Program::Libvirtd, "-libvirtd"));
        all.extend(on(MemberKind::Controller, Program::Controller, ""));
        all.extend(on(MemberKind::Host, Program::Hostd, ""));
        all
    }

    /// The processes that are started with the lab.
    pub(crate) fn initial_processes(&self) -> Vec<Process> {
        self.processes().into_iter().filter(|process| !process.member.empty).collect()
    }

    pub(crate) fn process(&self, name: &str) -> Result<Process, Error> {
        let found = self.processes().into_iter().find(|process| process.name == name);
        found.ok_or_else(|| Error::NoSuchName(name.to_owned()))
    }

    pub(crate) fn namespace(&self, member: &Member) -> String {
        format!("{}{}", namespace_prefix(self.number), member.name)
    }

    /// The namespace of the bridge. It has its own, so that no firewall of the machine filters the lab's traffic.
    pub(crate) fn bridge_namespace(&self) -> String {
        format!("{}sw", namespace_prefix(self.number))
    }

    pub(crate) fn member_dir(&self, member: &Member) -> PathBuf {
        self.state_dir.join(&member.name)
    }

    pub(crate) fn watchdog_socket(&self, host: &Member) -> PathBuf {
        self.member_dir(host).join("watchdog")
    }

    pub(crate) fn share_dir(&self) -> PathBuf {
        self.state_dir.join("share")
    }

    pub(crate) fn log_path(&self, process: &str) -> PathBuf {
        self.logs_dir().join(format!("{process}.log"))
    }

    pub(crate) fn logs_dir(&self) -> PathBuf {
        self.state_dir.join("logs")
    }

    pub(crate) fn pid_file(&self, process: &str) -> PathBuf {
        self.state_dir.join("pids").join(format!("{process}.json"))
    }

    pub(crate) fn authority_dir(&self) -> PathBuf {
        self.state_dir.join("ca")
    }

    pub(crate) fn config_path(&self, member: &Member) -> PathBuf {
        self.member_dir(member).join(match member.kind {
            MemberKind::Controller => "controller.toml",
            MemberKind::Host => "hostd.toml",
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn plan() -> Plan {
        Plan {
            liveness_percent: 100,
            has_keepers: false,
            has_share: false,
            number: 7,
            cluster: "labcluster".to_owned(),
            state_dir: PathBuf::from("/srv/lab"),
            keep: true,
            slice: HostSlice { cpus: "0-1".to_owned(), memory_mib: 2048, hugepages_2m: 512 },
            binaries: Binaries {
                controller: PathBuf::from("/opt/berth-controller"),
                hostd: PathBuf::from("/opt/berth-hostd"),
                libvirtd: PathBuf::from("/usr/sbin/libvirtd"),
                lab: PathBuf::from("/opt/berth-lab"),
            },
            members: build_members(7, 3, 0, 2).unwrap(),
        }
    }

    #[test]
    fn addresses_are_unique_across_labs() {
        let all: std::collections::BTreeSet<_> = (0..MAX_LABS)
            .flat_map(|number| {
                let members = build_members(number, MAX_CONTROLLERS, 0, MAX_HOSTS).unwrap();
                members.into_iter().map(|member| member.address).chain([root_address(number)]).collect::<Vec<_>>()
            })
            .collect();
        assert_eq!(all.len(), usize::from(MAX_LABS) * (usize::from(MAX_CONTROLLERS) + usize::from(MAX_HOSTS) + 1));
    }

    #[test]
    fn interface_names_fit_the_kernel_limit() {
        assert!(root_link(MAX_LABS - 1).len() < 16);
        assert!(namespace_prefix(1) != namespace_prefix(11)[..4], "the prefix of one lab must not match another lab");
    }

    #[test]
    fn namespaces_and_libvirtd_start_before_daemons() {
        let names: Vec<_> = plan().processes().into_iter().map(|process| process.name).collect();
        assert_eq!(
            names,
            ["h1-namespaces", "h2-namespaces", "h1-libvirtd", "h2-libvirtd", "c1", "c2", "c3", "h1", "h2"]
        );
    }

    #[test]
    fn too_many_members_are_rejected() {
        assert!(matches!(build_members(0, 5, 5, 0), Err(Error::TooManyMembers { member_kind: "controllers", .. })));
        assert!(matches!(build_members(0, 0, 0, 201), Err(Error::TooManyMembers { member_kind: "hosts", .. })));
    }
}
