//! The cluster of one test. It starts in a second or two, and is removed when the test ends, even by a panic.

use std::path::Path;
use std::time::{Duration, Instant};

use berth_lab::{Binaries, Lab, MemberKind, Options};
use berth_pki::{Authority, Credentials, Role};
use berth_proto::v1;
use tempfile::TempDir;

use crate::api::RESPONSE_TIMEOUT;
use crate::{Api, Cli, GuestImage, Host, Programs, RawLists, idle_image, machine, print_duration, request, wait_until};

/// Lines of each log that are printed when a test fails.
const MAX_LOG_LINES: usize = 40;

/// Hugepages of each host: enough for two VMs of 256 MiB, which occupy both of its threads. The kernel may need a second of CPU time
/// to provide them.
pub const HOST_HUGEPAGES: u64 = 256;

/// A running lab, with clients for it.
#[derive(Debug)]
pub struct World {
    /// Must be dropped before its directory.
    lab: Lab,
    operator: Credentials,
    directory: Option<TempDir>,
}

impl World {
    /// Starts a cluster of three controllers and this many hosts, and waits until it is ready.
    ///
    /// # Panics
    /// When this machine cannot run a lab, or the cluster does not start.
    pub async fn up(hosts: u8) -> Self {
        Self::up_with_empty_machines(3, 0, hosts).await
    }

    /// Starts a cluster with this many controllers and hosts, and empty machines on which further controllers can be
    /// installed; waits until the cluster is ready.
    ///
    /// # Panics
    /// When this machine cannot run a lab, or the cluster does not start.
    pub async fn up_with_empty_machines(controllers: u8, empty: u8, hosts: u8) -> Self {
        Self::up_with(machine::binaries(hosts), controllers, empty, hosts).await
    }

    /// Starts a cluster of three controllers and this many hosts with these programs.
    ///
    /// # Panics
    /// When this machine cannot run a lab, or the cluster does not start.
    pub async fn up_with_programs(programs: &Programs, hosts: u8) -> Self {
        Self::up_with(programs.binaries(), 3, 0, hosts).await
    }

    /// One controller with the program in this directory, and no hosts.
    pub async fn up_single_controller(program_dir: &Path) -> Self {
        machine::binaries(0);
        Self::up_with(Binaries::in_dir(program_dir), 1, 0, 0).await
    }

    /// Like [`Self::up`], with times of heartbeats, liveness and leases that are this percentage of the real ones.
    pub async fn up_with_liveness_percent(hosts: u8, percent: u16) -> Self {
        let configure = |options: &mut Options| (options.hosts, options.liveness_percent) = (hosts, percent);
        Self::up_configured(machine::binaries(hosts), configure).await
    }

    /// Like [`Self::up`], with a keeper and a watchdog on each host. See [`Options::share`] for the second argument.
    pub async fn up_with_keepers(hosts: u8, share: bool) -> Self {
        let configure = |options: &mut Options| {
            (options.hosts, options.keepers, options.share) = (hosts, true, share);
            options.host_slice.hugepages_2m = 0;
        };
        Self::up_configured(machine::binaries(hosts), configure).await
    }

    async fn up_with(binaries: Binaries, controllers: u8, empty: u8, hosts: u8) -> Self {
        Self::up_configured(binaries, |options| {
            (options.controllers, options.empty_controllers, options.hosts) = (controllers, empty, hosts);
        })
        .await
    }

    async fn up_configured(binaries: Binaries, configure: impl FnOnce(&mut Options)) -> Self {
        let dir = tempfile::Builder::new().prefix("berth-it-").tempdir_in("/var/tmp");
        let dir = dir.expect("/var/tmp is writable");
        let mut options = Options::new(dir.path().join("lab"), binaries);
        options.host_slice.hugepages_2m = HOST_HUGEPAGES;
        configure(&mut options);
        let started = Instant::now();
        let lab = Lab::up(&options).unwrap_or_else(|error| panic!("cannot start the lab: {error}"));
        let operator = Credentials::load(&lab.state_dir().join("clients/admin")).expect("the operator's certificate");
        let world = Self { lab, operator, directory: Some(dir) };
        world.wait_for_leader().await;
        world.wait_for_hosts().await;
        print_duration("cluster started", started.elapsed());
        world
    }

    /// Starts empty machines, named `c1` and up, on which the test itself creates a cluster.
    ///
    /// # Panics
    /// When this machine cannot run a lab.
    pub fn up_empty_machines(count: u8) -> Self {
        let dir = tempfile::Builder::new().prefix("berth-it-").tempdir_in("/var/tmp");
        let dir = dir.expect("/var/tmp is writable");
        let mut options = Options::new(dir.path().join("lab"), machine::binaries(0));
        (options.controllers, options.empty_controllers, options.hosts) = (0, count, 0);
        let lab = Lab::up(&options).unwrap_or_else(|error| panic!("cannot start the lab: {error}"));
        let operator = Credentials::load(&lab.state_dir().join("clients/admin")).expect("the operator's certificate");
        Self { lab, operator, directory: Some(dir) }
    }

    /// The lab, with the processes and files of the cluster.
    pub fn lab(&self) -> &Lab {
        &self.lab
    }

    pub fn controllers(&self) -> Vec<String> {
        let members = self.lab.members().iter().filter(|member| member.kind == MemberKind::Controller);
        members.map(|member| member.name.clone()).collect()
    }

    /// The API of a member, with the operator's certificate.
    pub fn api(&self, member: &str) -> Api {
        self.api_as(member, &self.operator)
    }

    /// The APIs of all members, with the operator's certificate.
    pub fn apis(&self) -> Vec<Api> {
        self.controllers().iter().map(|member| self.api(member)).collect()
    }

    /// The API of a member, with this certificate.
    ///
    /// # Panics
    /// When there is no such member.
    pub fn api_as(&self, member: &str, credentials: &Credentials) -> Api {
        let address = self.lab.member(member).expect("the member is in the lab").api_address();
        Api::new(member, address, credentials)
    }

    /// The API of a member, without a client certificate but optionally with a token.
    ///
    /// # Panics
    /// When there is no such member.
    pub fn anonymous_api(&self, member: &str, token: Option<&str>) -> Api {
        let address = self.lab.member(member).expect("the member is in the lab").api_address();
        let pin = self.lab.authority().expect("the lab has a CA").fingerprint();
        Api::with_config(
            member,
            address,
            berth_pki::pinned_client_config(pin),
            token.map(str::to_owned),
            RESPONSE_TIMEOUT,
        )
    }

    /// The API of a member, with the operator's certificate, its own connection and this timeout for each response.
    ///
    /// # Panics
    /// When there is no such member.
    pub fn api_with_timeout(&self, member: &str, deadline: Duration) -> Api {
        let address = self.lab.member(member).expect("the member is in the lab").api_address();
        Api::with_timeout(member, address, &self.operator, deadline)
    }

    /// Issues a certificate with the lab's CA.
    ///
    /// # Panics
    /// When it cannot be issued.
    pub fn issue_credentials(&self, role: Role, name: &str) -> Credentials {
        let authority = self.lab.authority().expect("the lab has a CA");
        let client = self.lab.create_client(&format!("{}-{name}", role.as_str()), &authority, role, name);
        Credentials::load(&client.expect("the CA issues certificates").dir).expect("the certificate was just issued")
    }

    /// Issues an operator's certificate with another CA; returns it and a CLI that uses it. The client trusts both CAs,
    /// so that the server rejects the connection and not the client.
    ///
    /// # Panics
    /// When it cannot be issued.
    pub fn other_ca_credentials(&self) -> (Credentials, Cli) {
        let own = self.lab.authority().expect("the lab has a CA");
        let day = berth_pki::Validity::for_days(std::time::SystemTime::now(), 1);
        let other = Authority::generate(own.cluster(), day).expect("a CA can be created");
        let client = self
            .lab
            .create_client("another-ca", &other, Role::Operator, "mallory")
            .expect("a certificate can be issued");
        let both = format!("{}{}", own.cert_pem(), other.cert_pem());
        std::fs::write(client.dir.join("ca.pem"), both).expect("the client's directory is writable");
        (Credentials::load(&client.dir).expect("the client trusts its own CA"), Cli::new(client.config_path))
    }

    /// The command line, with a new certificate for this role and name.
    ///
    /// # Panics
    /// When no certificate can be issued.
    pub fn cli_as(&self, role: Role, name: &str) -> Cli {
        let authority = self.lab.authority().expect("the lab has a CA");
        let client = self.lab.create_client(&format!("{}-{name}-cli", role.as_str()), &authority, role, name);
        Cli::new(client.expect("the CA issues certificates").config_path)
    }

    /// The command line, with the operator's certificate.
    pub fn cli(&self) -> Cli {
        Cli::new(self.lab.admin_config_path())
    }

    /// Access to the libvirt, processes and files of a host.
    pub fn host<'a>(&'a self, name: &'a str) -> Host<'a> {
        Host::new(&self.lab, name)
    }

    /// Restarts all host daemons with further settings.
    ///
    /// # Panics
    /// When a daemon does not accept them.
    pub fn configure_hosts(&self, settings: &str) {
        for host in self.hosts() {
            let path = self.lab.config_path(&host).expect("the host is in the lab");
            let earlier = std::fs::read_to_string(&path).expect("the host has a configuration");
            std::fs::write(path, format!("{settings}\n{earlier}")).expect("the configuration is writable");
            self.stop(&host);
            self.start(&host);
        }
    }

    /// Creates the image `tiny` without a file. Sufficient for tests in which no VM runs.
    ///
    /// # Panics
    /// When the API rejects it.
    pub async fn create_image_without_file(&self) {
        let digest = "0123456789abcdef".repeat(4);
        self.api("c1").send_ok(request::create_image("tiny", &digest, 64 * request::MIB)).await;
    }

    /// Adds the image `tiny`, a small Linux, for tests that look into their guests.
    pub async fn add_tiny_image(&self) {
        self.add_image(machine::tiny_image()).await;
    }

    /// Adds the image of a guest that halts at once, under the name `tiny`.
    pub async fn add_idle_image(&self) {
        self.add_image(idle_image()).await;
    }

    /// Copies an image to every host, creates it in the cluster, and waits until every host has verified it.
    ///
    /// # Panics
    /// When a host does not verify it in time.
    pub async fn add_image(&self, image: &GuestImage) {
        let started = Instant::now();
        // A daemon scans its images when it starts, and then only every ten seconds.
        for host in self.hosts() {
            self.stop(&host);
        }
        let digest = self.lab.add_image(&image.path).expect("the image can be copied to the hosts");
        assert_eq!(digest, image.sha256, "the image has another digest than `./x image` printed");
        for host in self.hosts() {
            self.start(&host);
        }
        self.api("c1").send_ok(request::create_image(&image.name, &digest, image.virtual_size)).await;
        for host in self.hosts() {
            self.wait_for_verified_image(&host, &digest).await;
        }
        print_duration("image copied to and verified by every host", started.elapsed());
    }

    /// Waits until a host has verified an image.
    ///
    /// # Panics
    /// When the host does not verify it in time.
    pub async fn wait_for_verified_image(&self, host: &str, digest: &str) {
        let what = format!("host {host} has verified the image");
        wait_until(&what, Duration::from_secs(30), async || match self.image_check_result(host, digest).await? {
            v1::image_on_host::Found::VerifiedVirtualSizeBytes(_) => Ok(()),
            v1::image_on_host::Found::Refused(why) => Err(why),
        })
        .await;
    }

    /// Result of a host's check of an image file.
    pub async fn image_check_result(&self, host: &str, digest: &str) -> Result<v1::image_on_host::Found, String> {
        let host = self.api("c1").host(host).await.map_err(|status| status.to_string())?;
        let found = host.images.get(digest).and_then(|image| image.found.clone());
        found.ok_or_else(|| format!("the host reports these images: {:?}", host.images))
    }

    pub fn hosts(&self) -> Vec<String> {
        let members = self.lab.members().iter().filter(|member| member.kind == MemberKind::Host);
        members.map(|member| member.name.clone()).collect()
    }

    /// Name of the current leader; waits until there is one.
    pub async fn leader(&self) -> String {
        self.wait_for_leader().await
    }

    async fn wait_for_leader(&self) -> String {
        let apis = self.apis();
        let (leader, _) = wait_until("the cluster has a leader", Duration::from_secs(20), async || {
            let mut reasons = Vec::new();
            for api in &apis {
                match api.status().await {
                    // Members may still name a leader that has just been killed.
                    Ok(status) if self.is_running(&status.leader) && !status.cluster.is_empty() => {
                        return Ok(status.leader);
                    }
                    Ok(status) => reasons.push(format!("{} reports {:?} as leader", api.member, status.leader)),
                    Err(status) => reasons.push(format!("{}: {status}", api.member)),
                }
            }
            Err(reasons.join("; "))
        })
        .await;
        leader
    }

    /// A host exists only from its first report on, which may come well after the election.
    async fn wait_for_hosts(&self) {
        for host in self.hosts() {
            let api = self.api("c1");
            wait_until(&format!("host {host} has reported"), Duration::from_secs(60), async || {
                let found = api.host(&host).await.map_err(|status| status.to_string())?;
                let inventory = found.inventory.unwrap_or_default();
                // They come last, and the defaults of a new VM depend on them. Earlier releases have none.
                let is_recent = inventory
                    .versions
                    .iter()
                    .any(|version| version.starts_with("berth-hostd ") && !version.contains(" 0.2."));
                if !is_recent {
                    return Ok(());
                }
                if inventory.machines.is_none_or(|machines| machines.machine_types.is_empty()) {
                    return Err("it offers no machine types yet".into());
                }
                // If a test stopped the daemon before that, the host would get no job until the leader's next round.
                let request = v1::GetPoolRequest { name: "local".into(), ..v1::GetPoolRequest::default() };
                let pool = api.send(request).await.map_err(|status| status.to_string())?.pool.unwrap_or_default();
                let is_checked = pool.hosts.iter().any(|on_host| on_host.host == host && on_host.checked);
                if is_checked { Ok(()) } else { Err("the leader has not checked its pool yet".into()) }
            })
            .await;
        }
    }

    fn is_running(&self, process: &str) -> bool {
        self.lab.pid(process).is_ok_and(|pid| pid.is_some())
    }

    /// Name of a running controller that is not the leader.
    pub async fn follower(&self) -> String {
        let leader = self.leader().await;
        let mut others = self.controllers().into_iter().filter(|member| *member != leader && self.is_running(member));
        others.next().expect("a cluster of three has followers")
    }

    /// Kills a process with SIGKILL.
    ///
    /// # Panics
    /// When it is not running.
    pub fn kill9(&self, process: &str) {
        self.lab.kill9(process).unwrap_or_else(|error| panic!("cannot kill {process}: {error}"));
    }

    /// Stops a process with SIGTERM, and waits until it has ended.
    ///
    /// # Panics
    /// When it does not.
    pub fn stop(&self, process: &str) {
        self.lab.stop(process).unwrap_or_else(|error| panic!("cannot stop {process}: {error}"));
    }

    /// Starts a process and waits until it is ready.
    ///
    /// # Panics
    /// When it does not.
    pub fn start(&self, process: &str) {
        self.lab.start(process).unwrap_or_else(|error| panic!("cannot start {process}: {error}"));
        self.lab.wait_ready(process).unwrap_or_else(|error| panic!("{process} is not ready: {error}"));
    }

    /// Waits until the state no longer changes by itself, and returns the revision. For example, the planner records
    /// why a VM waits only shortly after the VM was created.
    ///
    /// # Panics
    /// When it does not stop changing.
    pub async fn wait_until_stable(&self, api: &Api) -> u64 {
        let quiet = Duration::from_millis(400);
        let (revision, _) = wait_until("the state no longer changes", Duration::from_secs(20), async || {
            let before = api.revision().await;
            tokio::time::sleep(quiet).await;
            let after = api.revision().await;
            if before == after { Ok(after) } else { Err(format!("the revision changed from {before} to {after}")) }
        })
        .await;
        revision
    }

    /// Waits until all members have applied the same revision. They compare their states themselves.
    ///
    /// # Panics
    /// When they do not reach the same revision.
    pub async fn wait_until_synced(&self) {
        let apis = self.apis();
        wait_until("all members have the same revision", Duration::from_secs(20), async || {
            let mut revisions = Vec::new();
            for api in &apis {
                revisions.push(api.revision().await);
            }
            let are_equal = revisions.iter().all(|revision| *revision == revisions[0]);
            if are_equal { Ok(()) } else { Err(format!("the revisions are {revisions:?}")) }
        })
        .await;
    }

    /// Checks that all members return the same bytes for every list at the same revision; returns that revision.
    ///
    /// # Panics
    /// When they differ, or do not reach the same revision.
    pub async fn assert_identical_lists(&self) -> u64 {
        let apis = self.apis();
        wait_until("all members have the same revision", Duration::from_secs(20), async || {
            let mut all = Vec::new();
            for api in &apis {
                let lists = RawLists::read(api).await.map_err(|status| format!("{}: {status}", api.member))?;
                all.push(lists.ok_or_else(|| format!("{}: the revision changed between two lists", api.member))?);
            }
            let revisions: Vec<_> = all.iter().map(|lists| lists.revision).collect();
            if revisions.iter().any(|revision| *revision != revisions[0]) {
                return Err(format!("the revisions are {revisions:?}"));
            }
            for (api, lists) in apis.iter().zip(&all).skip(1) {
                assert_eq!(lists, &all[0], "{} and {} differ at revision {}", api.member, apis[0].member, revisions[0]);
            }
            Ok(())
        })
        .await;
        apis[0].revision().await
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for (process, tail) in self.lab.log_tails(MAX_LOG_LINES) {
            if !tail.trim().is_empty() {
                eprintln!("---- last log lines of {process}\n{tail}");
            }
        }
        // The lab, which is removed next, keeps the logs.
        if let Some(dir) = self.directory.take() {
            eprintln!("---- complete logs are in {}", dir.keep().join("lab/logs").display());
        }
    }
}
