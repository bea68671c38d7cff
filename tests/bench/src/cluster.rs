//! Starts clusters of three members, of Berth or etcd, as separate processes with mutual TLS between members and clients.

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use berth_pki::{Authority, Credentials, Identity, IssuedCertificate, Role, San, SealingKey, Validity};
use berth_proto::v1;
use berth_proto::v1::cluster_service_client::ClusterServiceClient;
use berth_proto::v1::image_service_client::ImageServiceClient;
use serde::Serialize;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use crate::usage::{self, Page, Usage};
use crate::wire;
use crate::wire::proto::counters::CountersRequest;
use crate::wire::proto::counters::counters_client::CountersClient;
use crate::wire::proto::etcdserverpb::StatusRequest;
use crate::wire::proto::etcdserverpb::maintenance_client::MaintenanceClient;

/// Number of members of a cluster.
pub(crate) const MEMBERS: usize = 3;

/// Time limit until all members agree on a leader.
const READY: Duration = Duration::from_secs(30);

/// Time limit for a member's status.
const STATUS_WITHIN: Duration = Duration::from_millis(500);

/// Cluster ID in the certificates.
const CLUSTER: &str = "bench";

/// Name of the controllers' sealing key file.
const SEALING_KEY: &str = "sealing.key";

/// Contents of `controller.toml`.
#[derive(Serialize)]
struct Controller {
    name: String,
    data_dir: PathBuf,
    api_listen: String,
    raft_listen: String,
    metrics_listen: String,
    sealing_key: PathBuf,
    tls: Tls,
    id: Option<u64>,
    cluster: Option<&'static str>,
    bootstrap: Option<Bootstrap>,
}

#[derive(Serialize)]
struct Tls {
    ca: PathBuf,
    cert: PathBuf,
    key: PathBuf,
}

#[derive(Serialize)]
struct Bootstrap {
    cluster: String,
    members: Vec<BootstrapMember>,
}

#[derive(Serialize)]
struct BootstrapMember {
    id: u64,
    name: String,
    api: String,
    raft: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum System {
    /// A key-value store on Berth's replicated log.
    Berth,
    /// etcd, from the Debian package.
    Etcd,
    /// Berth's controllers, measured through the API `berth.v1`.
    Controller,
}

impl System {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Berth => "berth",
            Self::Etcd => "etcd",
            Self::Controller => "controller",
        }
    }
}

/// Certificates for members and clients, shared by all systems.
#[derive(Clone)]
pub(crate) struct Keys {
    folder: PathBuf,
    authority: Arc<Authority>,
    validity: Validity,
    pub(crate) client: Credentials,
    pub(crate) scraper: Credentials,
}

impl Keys {
    pub(crate) fn make(dir: &Path) -> Result<Self> {
        let validity = Validity::for_days(SystemTime::now(), 2);
        let authority = Authority::generate(CLUSTER, validity)?;
        let local = [San::Ip(IpAddr::V4(Ipv4Addr::LOCALHOST)), San::Dns("localhost".to_owned())];
        // One more for a member that replaces another.
        let members = (0..=MEMBERS).map(|number| (Role::Controller, member_name(number), &local[..]));
        let others = [(Role::Operator, "client"), (Role::Scraper, "scraper")]
            .map(|(role, name)| (role, name.to_owned(), &[][..]));
        for (role, name, sans) in members.chain(others) {
            let issued = authority.issue(&Identity::new(CLUSTER, role, &name)?, sans, validity)?;
            let own = dir.join(&name);
            fs::create_dir_all(&own).with_context(|| format!("cannot create {}", own.display()))?;
            issued.save(&own)?;
        }
        SealingKey::generate()?.save(&dir.join(SEALING_KEY))?;
        let client = wire::credentials(&dir.join("client"))?;
        let scraper = wire::credentials(&dir.join("scraper"))?;
        Ok(Self { folder: dir.to_owned(), authority: Arc::new(authority), validity, client, scraper })
    }

    /// Issues a certificate for the host of this name.
    pub(crate) fn host(&self, name: &str) -> Result<IssuedCertificate> {
        Ok(self.authority.issue(&Identity::new(CLUSTER, Role::Host, name)?, &[], self.validity)?)
    }

    /// Directory of a member's certificate.
    pub(crate) fn member_folder(&self, number: usize) -> PathBuf {
        self.folder.join(member_name(number))
    }

    /// Directory of the client certificate.
    pub(crate) fn client_folder(&self) -> PathBuf {
        self.folder.join("client")
    }
}

fn member_name(number: usize) -> String {
    format!("m{}", number + 1)
}

#[derive(Debug)]
pub(crate) struct Member {
    name: String,
    pub(crate) api: SocketAddr,
    pub(crate) peer: SocketAddr,
    metrics: SocketAddr,
    data: PathBuf,
    child: Option<Child>,
    /// Its ID, if it is none of the first members.
    joined_as: Option<u64>,
}

impl Member {
    fn new(number: usize, ports: &[SocketAddr], dir: &Path) -> Self {
        let name = member_name(number);
        let data = dir.join(&name);
        Self { name, api: ports[0], peer: ports[1], metrics: ports[2], data, child: None, joined_as: None }
    }

    pub(crate) fn pid(&self) -> Result<u32> {
        self.child.as_ref().and_then(Child::id).with_context(|| format!("{} is not running", self.name))
    }

    pub(crate) fn data(&self) -> &Path {
        &self.data
    }
}

/// The cluster as a member sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct View {
    id: u64,
    leader: u64,
    pub(crate) term: u64,
    revision: i64,
}

/// A running cluster. Dropping it ends its processes.
pub(crate) struct Cluster<'a> {
    pub(crate) system: System,
    pub(crate) members: Vec<Member>,
    /// The directory of `berth-controller` and `berth-hostd`.
    pub(crate) programs: PathBuf,
    folder: PathBuf,
    keys: &'a Keys,
}

impl<'a> Cluster<'a> {
    /// Starts a cluster without data in a new directory, and waits until it has a leader.
    pub(crate) async fn start(system: System, dir: &Path, keys: &'a Keys) -> Result<Self> {
        Self::start_with(own_programs()?, system, dir, keys).await
    }

    pub(crate) async fn start_with(programs: PathBuf, system: System, dir: &Path, keys: &'a Keys) -> Result<Self> {
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let ports = free_ports(3 * MEMBERS)?;
        let members = ports.chunks_exact(3).zip(0..).map(|(ports, number)| Member::new(number, ports, dir));
        let mut cluster = Self { system, members: members.collect(), programs, folder: dir.to_owned(), keys };
        for member in 0..MEMBERS {
            cluster.spawn(member)?;
        }
        cluster.settled().await?;
        Ok(cluster)
    }

    /// Starts a stopped member with its existing data.
    pub(crate) fn spawn(&mut self, number: usize) -> Result<()> {
        let mut command = match self.system {
            System::Berth => self.berth(number)?,
            System::Etcd => self.etcd(number),
            System::Controller => self.controller(number)?,
        };
        let member = &mut self.members[number];
        let log = self.folder.join(format!("{}.log", member.name));
        let log = File::options().create(true).append(true).open(&log)?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).kill_on_drop(true);
        let child =
            command.spawn().with_context(|| format!("cannot start {} of {}", member.name, self.system.name()))?;
        member.child = Some(child);
        Ok(())
    }

    fn berth(&self, number: usize) -> Result<Command> {
        let member = &self.members[number];
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("kv-server").args(["--id", &(number + 1).to_string()]);
        command.arg("--data").arg(&member.data).arg("--tls").arg(self.keys.folder.join(&member.name));
        for (Member { name, api, peer, .. }, id) in self.members.iter().zip(1..) {
            command.arg("--member").arg(format!("{id},{name},{peer},{api}"));
        }
        Ok(command)
    }

    fn etcd(&self, number: usize) -> Command {
        let Member { name, api, peer, metrics, data, .. } = &self.members[number];
        let tls = self.keys.folder.join(name);
        let https = |address: &SocketAddr| format!("https://{address}");
        let members: Vec<String> =
            self.members.iter().map(|member| format!("{}={}", member.name, https(&member.peer))).collect();
        let mut command = Command::new("etcd");
        command.arg("--name").arg(name).arg("--data-dir").arg(data);
        command.args(["--listen-client-urls", &https(api), "--advertise-client-urls", &https(api)]);
        command.args(["--listen-peer-urls", &https(peer), "--initial-advertise-peer-urls", &https(peer)]);
        command.args(["--initial-cluster", &members.join(","), "--initial-cluster-state", "new"]);
        command.args(["--listen-metrics-urls", &format!("http://{metrics}")]);
        command.args(["--client-cert-auth", "--peer-client-cert-auth"]);
        for prefix in ["--", "--peer-"] {
            for (option, file) in [("trusted-ca-file", "ca.pem"), ("cert-file", "cert.pem"), ("key-file", "key.pem")] {
                command.arg(format!("{prefix}{option}")).arg(tls.join(file));
            }
        }
        command
    }

    /// A controller as its package runs it, except for the ports.
    fn controller(&self, number: usize) -> Result<Command> {
        let Member { name, api, peer, metrics, data, joined_as, .. } = &self.members[number];
        let tls = self.keys.folder.join(name);
        let members = self.members.iter().zip(1..).map(|(member, id)| BootstrapMember {
            id,
            name: member.name.clone(),
            api: member.api.to_string(),
            raft: member.peer.to_string(),
        });
        let config = Controller {
            name: name.clone(),
            data_dir: data.clone(),
            api_listen: api.to_string(),
            raft_listen: peer.to_string(),
            metrics_listen: metrics.to_string(),
            sealing_key: self.keys.folder.join(SEALING_KEY),
            tls: Tls { ca: tls.join("ca.pem"), cert: tls.join("cert.pem"), key: tls.join("key.pem") },
            id: *joined_as,
            cluster: joined_as.map(|_| CLUSTER),
            bootstrap: joined_as
                .is_none()
                .then(|| Bootstrap { cluster: CLUSTER.to_owned(), members: members.collect() }),
        };
        let file = self.folder.join(format!("{name}.toml"));
        fs::write(&file, toml::to_string(&config)?).with_context(|| format!("cannot write {}", file.display()))?;
        let program = self.programs.join("berth-controller");
        // The default limit of open files of systemd services; that of shells is often higher.
        let mut command = Command::new("prlimit");
        command.arg("--nofile=1024:").arg(program).arg("--config").arg(file);
        Ok(command)
    }

    /// Starts a new controller without data in place of one that was killed.
    pub(crate) async fn replace(&mut self, number: usize, leader: usize) -> Result<()> {
        let mut new = Member::new(MEMBERS, &free_ports(3)?, &self.folder);
        let (api_address, raft_address) = (new.api.to_string(), new.peer.to_string());
        let with = v1::AddMemberRequest { name: new.name.clone(), api_address, raft_address, domain: String::new() };
        let mut client =
            ClusterServiceClient::new(wire::channel(&self.members[leader].api.to_string(), &self.keys.client));
        let answer =
            client.replace_member(v1::ReplaceMemberRequest { dead: number as u64 + 1, with: Some(with) }).await?;
        new.joined_as = Some(answer.into_inner().member.context("the answer has no member")?.id);
        self.members[number] = new;
        self.spawn(number)
    }

    /// Kills a member with SIGKILL, and returns the time.
    pub(crate) async fn kill(&mut self, number: usize) -> Result<Instant> {
        let member = &mut self.members[number];
        let mut child = member.child.take().with_context(|| format!("{} is not running", member.name))?;
        let killed = Instant::now();
        child.start_kill()?;
        child.wait().await?;
        Ok(killed)
    }

    /// Queries a member's view of the cluster; `None` if it does not answer.
    pub(crate) async fn view(&self, number: usize) -> Option<View> {
        let api = self.members[number].api.to_string();
        if self.system == System::Controller {
            let channel = wire::channel(&api, &self.keys.client);
            let (mut client, mut images) =
                (ClusterServiceClient::new(channel.clone()), ImageServiceClient::new(channel));
            let request = v1::GetStatusRequest { consistency: v1::Consistency::Stale.into() };
            let status = timeout(STATUS_WITHIN, client.get_status(request)).await.ok()?.ok()?.into_inner();
            let id = |name: &str| status.members.iter().find(|member| member.name == name).map(|member| member.id);
            let term = status.members.iter().map(|member| member.term).max()?;
            // The status has the revision of the leader.
            let request = v1::ListImagesRequest { consistency: v1::Consistency::Stale.into(), ..Default::default() };
            let own = timeout(STATUS_WITHIN, images.list_images(request)).await.ok()?.ok()?.into_inner();
            let revision = i64::try_from(own.revision).ok()?;
            return Some(View { id: id(&status.answered_by)?, leader: id(&status.leader)?, term, revision });
        }
        let mut client = MaintenanceClient::new(wire::channel(&api, &self.keys.client));
        let status = timeout(STATUS_WITHIN, client.status(StatusRequest {})).await.ok()?.ok()?.into_inner();
        let header = status.header?;
        let (term, revision) = (header.raft_term, header.revision);
        Some(View { id: header.member_id, leader: status.leader, term, revision })
    }

    /// Waits until all members answer, report the same leader and have applied the same entries. Returns the
    /// leader's index and term.
    pub(crate) async fn settled(&mut self) -> Result<(usize, u64)> {
        self.settled_within(READY).await
    }

    pub(crate) async fn settled_within(&mut self, limit: Duration) -> Result<(usize, u64)> {
        let deadline = Instant::now() + limit;
        loop {
            for member in &mut self.members {
                if let Some(child) = &mut member.child
                    && let Some(status) = child.try_wait()?
                {
                    bail!("{} of {} exited: {status}; see {}", member.name, self.system.name(), self.folder.display());
                }
            }
            let views = futures::future::join_all((0..MEMBERS).map(|number| self.view(number))).await;
            let views: Vec<View> = views.into_iter().flatten().collect();
            if let [first, rest @ ..] = &views[..]
                && views.len() == MEMBERS
                && rest.iter().all(|view| (view.leader, view.term) == (first.leader, first.term))
                && rest.iter().all(|view| view.revision == first.revision)
                && let Some(leader) = views.iter().position(|view| view.id == first.leader)
            {
                return Ok((leader, first.term));
            }
            ensure!(
                Instant::now() < deadline,
                "the members of {} do not agree on a leader: {views:?}; see {}",
                self.system.name(),
                self.folder.display()
            );
            // Often enough for a precise time, and seldom enough to leave the CPUs to a member that catches up.
            sleep(limit / 600).await;
        }
    }

    /// Resources that each member has used since it started.
    pub(crate) async fn usage(&self) -> Result<Vec<Usage>> {
        let mut all = Vec::new();
        for (number, member) in self.members.iter().enumerate() {
            let mut usage = usage::of_process(member.pid()?)?;
            match self.system {
                System::Etcd => usage.syncs = usage::etcd_metrics(member.metrics)?.value(usage::ETCD_SYNCS)?,
                System::Berth => {
                    let channel = wire::channel(&member.api.to_string(), &self.keys.client);
                    let counted = CountersClient::new(channel).read(CountersRequest {}).await?.into_inner();
                    (usage.syncs, usage.written) = (counted.syncs, counted.bytes);
                }
                System::Controller => {
                    usage.syncs = self.metrics(number).await?.value(usage::CONTROLLER_SYNCS)?;
                    usage.written = 0;
                }
            }
            all.push(usage);
        }
        Ok(all)
    }

    /// Metrics of a controller.
    pub(crate) async fn metrics(&self, number: usize) -> Result<Page> {
        usage::metrics_of(Role::Controller, self.members[number].metrics, &self.keys.scraper).await
    }

    /// Stops the cluster and deletes its data.
    pub(crate) async fn discard(mut self) -> Result<()> {
        for member in &mut self.members {
            if let Some(mut child) = member.child.take() {
                child.kill().await?;
            }
        }
        fs::remove_dir_all(&self.folder).with_context(|| format!("cannot remove {}", self.folder.display()))
    }
}

/// The directory of this program, and of those that were built with it.
pub(crate) fn own_programs() -> Result<PathBuf> {
    Ok(std::env::current_exe()?.parent().context("the path of this program has no directory")?.to_owned())
}

/// Finds unused ports on this machine.
pub(crate) fn free_ports(count: usize) -> Result<Vec<SocketAddr>> {
    let listeners: Vec<TcpListener> =
        (0..count).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).collect::<Result<_, _>>()?;
    Ok(listeners.iter().map(TcpListener::local_addr).collect::<Result<_, _>>()?)
}
