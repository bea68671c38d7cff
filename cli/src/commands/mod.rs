//! The commands, one per file, and what they share.

mod account;
mod appliance;
mod apply;
mod audit;
mod authority;
mod backup;
mod budget;
mod capacity;
mod ceph;
mod cluster;
mod completion;
mod confirm;
mod delete;
mod disk_files;
#[cfg(test)]
mod drain_tests;
mod edit;
#[cfg(test)]
mod equivalent_tests;
mod export;
mod failover;
#[cfg(test)]
mod failover_tests;
mod follow;
mod history;
mod host;
mod identity_provider;
mod image;
mod instancetype;
mod job;
mod kube;
mod kubeconfig;
mod labels;
mod login;
mod machine_details;
mod man;
mod migration;
#[cfg(test)]
mod migration_tests;
mod network;
mod network_object;
mod pool;
mod preference;
mod preflight;
mod problem;
mod project;
#[cfg(test)]
mod protection_tests;
mod receiver;
mod request;
mod secret;
mod snapshot;
mod sso;
mod storageclass;
mod support;
#[cfg(test)]
mod testing;
mod token;
mod top;
#[cfg(test)]
mod transfer_tests;
mod update;
mod usage;
mod version;
mod vm;
mod volume;
mod web;

use std::time::{SystemTime, UNIX_EPOCH};

use berth_model::Timestamp;
use berth_proto::v1;
use serde::Serialize;

use crate::args::account::AuthVerb;
use crate::args::history::HistoryVerb;
use crate::args::host::HostVerb;
use crate::args::{Args, Command, Global, Output, image as image_args, vm as vm_args};
use crate::client::{self, Client, RequestKind};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::manifest::Manifests;
use crate::printer::Printer;
use crate::render::{self, Style};
use crate::settings::Settings;

use token::Joiner;

/// What every command that connects to a cluster needs.
struct Session<'a> {
    global: Global,
    client: Client,
    printer: &'a mut Printer,
}

impl<'a> Session<'a> {
    fn open(global: Global, printer: &'a mut Printer) -> Result<Self, Failure> {
        let settings = Settings::load(&global)?;
        let client = Client::new(&settings, printer.note_function())?;
        if let Some(when) = client.certificate_expiry_warning() {
            printer.print_warning(&format!("your certificate {when}; renew it with 'berth auth renew'"));
        }
        Ok(Self { global, client, printer })
    }

    fn consistency(&self) -> i32 {
        client::consistency(&self.global).into()
    }

    /// Makes later reads show what this command has changed, also with `--stale`.
    const fn require_fresh_reads(&mut self) {
        self.global.stale = false;
    }

    /// Prints a result that has no JSON or YAML form.
    fn print_text(&mut self, text: &str) -> Result<(), Failure> {
        if self.global.output == Output::Table { self.printer.print_data(text) } else { Ok(()) }
    }

    fn print_warnings(&mut self, warnings: &[String]) {
        for warning in warnings {
            self.printer.print_warning(warning);
        }
    }

    fn style(&self) -> Style {
        Style { colour: self.printer.uses_colour(), now: now() }
    }

    /// Prints a value in the selected output format.
    fn print<T: Serialize>(&mut self, value: &T, human: impl FnOnce(Style) -> String) -> Result<(), Failure> {
        let style = self.style();
        let text = render::output(self.global.output, value, || self.printer.scope.add_to_commands(&human(style)))?;
        self.printer.print_data(&text)
    }
}

/// How a change is sent: request ID, preconditions, and the command that shows whether it was executed.
struct WriteOptions {
    write: v1::Write,
    request_kind: RequestKind,
}

impl WriteOptions {
    fn new(
        request_id: Option<&str>,
        expected_uid: Option<String>,
        expected_revision: Option<u64>,
        check: String,
    ) -> Self {
        let request_id = client::request_id(request_id);
        Self {
            write: v1::Write { request_id: request_id.clone(), expected_uid, expected_revision },
            request_kind: RequestKind::Write { request_id, check_command: check },
        }
    }
}

fn now() -> Timestamp {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp::from_millis(u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX))
}

/// Returns a field that controllers always set.
fn require_field<T>(field: Option<T>, what: &str) -> Result<T, Failure> {
    field.ok_or_else(|| {
        Failure::failed(format!("the controller's response contains no {what}"))
            .code("BE-9001")
            .hint("check whether the controller has another version than this program: 'berth version', 'berth cluster status'")
    })
}

pub(crate) async fn run(args: Args, printer: &mut Printer) -> Result<ExitStatus, Failure> {
    let Args { global, command } = args;
    match command {
        Command::Completion { shell } => completion::run(printer, shell),
        Command::Man { dir } => man::run(printer, &dir),
        Command::Version => version::run(printer, global.output),
        Command::Preflight(args) => Box::pin(preflight::run(&global, printer, args)).await,
        Command::Vm(vm_args::Verb::Create(create)) => {
            // A manifest is parsed completely before the first request is sent.
            let requests = vm::create::build_requests(&create, &global.project)?;
            let session = Session::open(global, printer)?;
            Box::pin(vm::create::run(session, *create, requests)).await
        }
        Command::Apply(apply) => {
            let Manifests { objects, warnings } = apply::read_manifests(&apply.files, &global.project)?;
            for warning in warnings {
                printer.print_warning(&warning);
            }
            Box::pin(apply::run(Session::open(global, printer)?, apply, objects)).await
        }
        Command::Delete(args) => {
            let objects = apply::read_manifests(&args.files, &global.project)?.objects;
            Box::pin(delete::run(Session::open(global, printer)?, args, objects)).await
        }
        Command::Export { kinds } => Box::pin(export::run(Session::open(global, printer)?, kinds)).await,
        Command::Health { all } => Ok(Box::pin(problem::health(global, printer, all)).await),
        Command::Silence(verb) => Box::pin(problem::silence(Session::open(global, printer)?, verb)).await,
        Command::Receiver(verb) => Box::pin(receiver::run(Session::open(global, printer)?, verb)).await,
        Command::Sso(verb) => Box::pin(identity_provider::run(Session::open(global, printer)?, verb)).await,
        Command::Support { file } => Box::pin(support::run(global, printer, file)).await,
        Command::Kubeconfig { server, file } => {
            Box::pin(kubeconfig::run(Session::open(global, printer)?, server, file.as_deref())).await
        }
        Command::Edit { kind, name, restart } => {
            Box::pin(edit::run(Session::open(global, printer)?, kind, name, restart)).await
        }
        Command::Image(image_args::Verb::Create(mut create)) => {
            let file = Box::pin(image::create::read_files(&mut create, printer)).await?;
            Box::pin(image::create::run(Session::open(global, printer)?, *create, file)).await
        }
        Command::Vm(verb) => Box::pin(run_vm(Session::open(global, printer)?, verb)).await,
        Command::Host(verb) => Box::pin(run_host(Session::open(global, printer)?, verb)).await,
        Command::Volume(verb) => Box::pin(volume::run(Session::open(global, printer)?, verb)).await,
        Command::Image(verb) => {
            let session = Session::open(global, printer)?;
            match verb {
                image_args::Verb::Create(_) => unreachable!("matched above"),
                image_args::Verb::Refresh(args) => Box::pin(image::refresh::run(session, args)).await,
                image_args::Verb::List(filter) => image::list::run(session, filter).await,
                image_args::Verb::Show { name } => image::show::run(session, name).await,
                image_args::Verb::Delete { name, request_id } => image::delete::run(session, name, request_id).await,
            }
        }
        Command::Snapshot(verb) => Box::pin(snapshot::run(Session::open(global, printer)?, verb)).await,
        Command::Backup(verb) => Box::pin(backup::run(global, printer, verb)).await,
        Command::Pool(verb) => Box::pin(pool::run(Session::open(global, printer)?, verb)).await,
        Command::StorageClass(verb) => Box::pin(storageclass::run(Session::open(global, printer)?, verb)).await,
        Command::Job(verb) => Box::pin(job::run(Session::open(global, printer)?, verb)).await,
        Command::InstanceType(verb) => instancetype::run(Session::open(global, printer)?, verb).await,
        Command::Preference(verb) => preference::run(Session::open(global, printer)?, verb).await,
        Command::Project(verb) => project::run(Session::open(global, printer)?, verb).await,
        Command::Secret(verb) => Box::pin(secret::run(Session::open(global, printer)?, verb)).await,
        Command::Audit(verb) => Box::pin(audit::run(Session::open(global, printer)?, verb)).await,
        Command::Account(verb) => Box::pin(account::run(Session::open(global, printer)?, verb)).await,
        Command::Role(verb) => Box::pin(account::run_role(Session::open(global, printer)?, verb)).await,
        Command::Auth(AuthVerb::Renew) => login::renew(&global, printer).await,
        Command::Auth(AuthVerb::Revoke { identity: (role, name) }) => {
            token::revoke(Session::open(global, printer)?, v1::IdentityRef { role, name }).await
        }
        Command::Login(login) if login.sso => Box::pin(sso::run(&global, printer, login)).await,
        Command::Login(login) => Box::pin(login::run(&global, printer, login)).await,
        Command::Authority(verb) => authority::run(Session::open(global, printer)?, verb).await,
        Command::Web(web) => Box::pin(web::run(Session::open(global, printer)?, web)).await,
        Command::Token(verb) => Box::pin(token::run(Session::open(global, printer)?, verb)).await,
        Command::Auth(verb) => account::run_auth(Session::open(global, printer)?, verb).await,
        Command::Network(verb) => Box::pin(network::run(Session::open(global, printer)?, verb)).await,
        Command::Lb(verb) => Box::pin(network_object::run(Session::open(global, printer)?, verb)).await,
        Command::Address(verb) => Box::pin(network_object::run_address(Session::open(global, printer)?, verb)).await,
        Command::Capacity(capacity_args) => {
            Box::pin(capacity::show_capacity(Session::open(global, printer)?, *capacity_args)).await
        }
        Command::Top(args) => Box::pin(top::run(Session::open(global, printer)?, args)).await,
        Command::Proposals { execute: false, .. } => capacity::list_proposals(Session::open(global, printer)?).await,
        Command::Proposals { execute: true, waiting, request_id } => {
            Box::pin(migration::rebalance::run(Session::open(global, printer)?, request_id, waiting)).await
        }
        Command::Migration(verb) => Box::pin(migration::run(Session::open(global, printer)?, verb)).await,
        Command::Ha(verb) => Box::pin(failover::run(Session::open(global, printer)?, verb)).await,
        Command::Kube(verb) => Box::pin(kube::run(Session::open(global, printer)?, verb)).await,
        Command::Appliance(verb) => Box::pin(appliance::run(Session::open(global, printer)?, verb)).await,
        Command::Ceph(verb) => Box::pin(ceph::run(Session::open(global, printer)?, verb)).await,
        Command::Budget(verb) => Box::pin(budget::run(Session::open(global, printer)?, verb)).await,
        Command::Update(verb) => Box::pin(update::run(Session::open(global, printer)?, verb)).await,
        Command::History(verb) => {
            let session = Session::open(global, printer)?;
            match verb {
                HistoryVerb::Vm(history_args) => {
                    history::list_object_changes(session, v1::ObjectKind::Vm, history_args).await
                }
                HistoryVerb::Host(history_args) => {
                    history::list_object_changes(session, v1::ObjectKind::Host, history_args).await
                }
                HistoryVerb::Image(history_args) => {
                    history::list_object_changes(session, v1::ObjectKind::Image, history_args).await
                }
                HistoryVerb::InstanceType(history_args) => {
                    history::list_object_changes(session, v1::ObjectKind::InstanceType, history_args).await
                }
                HistoryVerb::Preference(history_args) => {
                    history::list_object_changes(session, v1::ObjectKind::Preference, history_args).await
                }
                HistoryVerb::Network(history_args) => {
                    history::list_object_changes(session, v1::ObjectKind::Network, history_args).await
                }
                HistoryVerb::Policy(args) => {
                    history::list_object_changes(session, v1::ObjectKind::NetworkPolicy, args).await
                }
                HistoryVerb::Lb(args) => {
                    history::list_object_changes(session, v1::ObjectKind::LoadBalancer, args).await
                }
                HistoryVerb::Address(args) => {
                    history::list_object_changes(session, v1::ObjectKind::ExternalAddress, args).await
                }
                HistoryVerb::Volume(history_args) => {
                    history::list_object_changes(session, v1::ObjectKind::Volume, history_args).await
                }
                HistoryVerb::Pool(args) => history::list_object_changes(session, v1::ObjectKind::Pool, args).await,
                HistoryVerb::StorageClass(args) => {
                    history::list_object_changes(session, v1::ObjectKind::StorageClass, args).await
                }
                HistoryVerb::Snapshot(args) => {
                    history::list_object_changes(session, v1::ObjectKind::Snapshot, args).await
                }
                HistoryVerb::Job(args) => history::list_object_changes(session, v1::ObjectKind::Job, args).await,
                HistoryVerb::Project(history_args) => {
                    history::list_object_changes(session, v1::ObjectKind::Project, history_args).await
                }
                HistoryVerb::Secret(history_args) => {
                    history::list_object_changes(session, v1::ObjectKind::Secret, history_args).await
                }
                HistoryVerb::Account(history_args) => {
                    history::list_object_changes(session, v1::ObjectKind::Account, history_args).await
                }
                HistoryVerb::Role(history_args) => {
                    history::list_object_changes(session, v1::ObjectKind::Role, history_args).await
                }
                HistoryVerb::Token(history_args) => {
                    history::list_object_changes(session, v1::ObjectKind::Token, history_args).await
                }
                HistoryVerb::Authority(args) => {
                    history::list_object_changes(session, v1::ObjectKind::Authority, args.with_name("authority")).await
                }
                HistoryVerb::Migration(args) => {
                    history::list_object_changes(session, v1::ObjectKind::Migration, args).await
                }
                HistoryVerb::MigrationPolicy(args) => {
                    history::list_object_changes(session, v1::ObjectKind::MigrationPolicy, args).await
                }
                HistoryVerb::MigrationSettings(args) => {
                    history::list_object_changes(session, v1::ObjectKind::ClusterMobility, args.with_name("mobility"))
                        .await
                }
                HistoryVerb::Settings(args) => history::list_of_kind(session, v1::ObjectKind::Settings, args).await,
                HistoryVerb::Notifications(args) => {
                    history::list_of_kind(session, v1::ObjectKind::Notifications, args).await
                }
                HistoryVerb::HaSettings(args) => history::show_failover_settings(session, args).await,
                HistoryVerb::UpdateSettings(args) => {
                    history::list_object_changes(session, v1::ObjectKind::UpdateSettings, args.with_name("updates"))
                        .await
                }
                HistoryVerb::Rollout(args) => {
                    history::list_object_changes(session, v1::ObjectKind::Rollout, args.with_name("rollout")).await
                }
                HistoryVerb::RolloutMachine(args) => {
                    history::list_object_changes(session, v1::ObjectKind::RolloutMachine, args).await
                }
                HistoryVerb::Ceph(args) => {
                    history::list_object_changes(session, v1::ObjectKind::Ceph, args.with_name("ceph")).await
                }
                HistoryVerb::Drain(args) => history::list_object_changes(session, v1::ObjectKind::Drain, args).await,
                HistoryVerb::Budget(args) => {
                    history::list_object_changes(session, v1::ObjectKind::DisruptionBudget, args).await
                }
                HistoryVerb::Kube(args) => {
                    history::list_object_changes(session, v1::ObjectKind::GuestCluster, args).await
                }
                HistoryVerb::List(changes) => history::list(session, changes).await,
            }
        }
        Command::Cluster(verb) => Box::pin(cluster::run(global, printer, verb)).await,
    }
}

/// Apart from [`run`]: without optimisation, the frame of a function has room for every future that it creates, and all
/// commands together overflow the stack of a test.
async fn run_vm(session: Session<'_>, verb: vm_args::Verb) -> Result<ExitStatus, Failure> {
    match verb {
        vm_args::Verb::Create(_) => unreachable!("matched above"),
        vm_args::Verb::Clone { source, clone } => {
            Box::pin(vm::clone::run(session, vm::clone::Source::Vm(source), clone)).await
        }
        vm_args::Verb::Import(args) => Box::pin(vm::import::run(session, *args)).await,
        vm_args::Verb::Export(args) => Box::pin(vm::export::run(session, args)).await,
        vm_args::Verb::Move(args) => Box::pin(vm::relocate::run(session, args)).await,
        vm_args::Verb::Migrate(args) => Box::pin(migration::start::run(session, args)).await,
        vm_args::Verb::List(list) => vm::list::run(session, list).await,
        vm_args::Verb::Show { name, revision: None } => vm::show::run(session, name).await,
        vm_args::Verb::Show { name, revision: Some(revision) } => {
            history::show_at_revision(session, v1::ObjectKind::Vm, name, revision).await
        }
        vm_args::Verb::Adopt { uid, host, request_id } => vm::adopt::run(session, uid, host, request_id).await,
        vm_args::Verb::Start(vms) => Box::pin(vm::selected::start(session, vms)).await,
        vm_args::Verb::Stop { vms, force } => Box::pin(vm::selected::stop(session, vms, force)).await,
        vm_args::Verb::Restart(change) => Box::pin(vm::restart::run(session, change)).await,
        vm_args::Verb::Rename(rename) => vm::rename::run(session, rename).await,
        vm_args::Verb::Notes { name, text } => Box::pin(vm::notes::run(session, name, text)).await,
        vm_args::Verb::Reset(change) => Box::pin(vm::reset::run(session, change)).await,
        vm_args::Verb::Pause(change) => Box::pin(vm::pause::run(session, change)).await,
        vm_args::Verb::Resume(change) => Box::pin(vm::resume::run(session, change)).await,
        vm_args::Verb::Delete(change) => Box::pin(vm::delete::run(session, change)).await,
        vm_args::Verb::Events { name, limit } => vm::events::run(session, name, limit).await,
        vm_args::Verb::Usage { name, range } => usage::show_vm(session, name, &range).await,
        vm_args::Verb::Explain { name } => vm::explain::run(session, name).await,
        vm_args::Verb::Update(update) => Box::pin(vm::update::run(session, *update)).await,
        vm_args::Verb::Disk(verb) => Box::pin(vm::disk::run(session, verb)).await,
        vm_args::Verb::Cd(verb) => Box::pin(vm::cd::run(session, verb)).await,
        vm_args::Verb::Nic(verb) => Box::pin(vm::nic::run(session, verb)).await,
        vm_args::Verb::Label(label) => vm::label::run(session, label).await,
        vm_args::Verb::Console(console) => vm::console::run(session, console).await,
        vm_args::Verb::Agent(agent) => Box::pin(vm::agent::run(session, agent)).await,
        vm_args::Verb::Reboot { name } => Box::pin(vm::agent::reboot(session, name)).await,
        vm_args::Verb::Screenshot(picture) => Box::pin(vm::agent::screenshot(session, picture)).await,
        vm_args::Verb::Vnc(vnc) => Box::pin(vm::forward::forward_vnc(session, vnc)).await,
        vm_args::Verb::Ssh(ssh) => Box::pin(vm::ssh::run(session, ssh)).await,
        vm_args::Verb::PortForward(forward) => Box::pin(vm::forward::forward_ports(session, forward)).await,
        vm_args::Verb::Watch(watch) => vm::watch::run(session, watch).await,
    }
}

async fn run_host(session: Session<'_>, verb: HostVerb) -> Result<ExitStatus, Failure> {
    match verb {
        HostVerb::List(filter) => host::list::run(session, filter).await,
        HostVerb::Show { name } => host::show::run(session, name).await,
        HostVerb::Events { name, limit } => host::events::run(session, name, limit).await,
        HostVerb::Bmc(verb) => Box::pin(host::bmc::run(session, verb)).await,
        HostVerb::Power(args) => Box::pin(host::bmc::power(session, args)).await,
        HostVerb::Recall { names } => Box::pin(host::recall::run(session, names)).await,
        HostVerb::Capacity { name } => host::capacity::run(session, name).await,
        HostVerb::Usage { name, range } => usage::show_host(session, name, &range).await,
        HostVerb::Update(update) => Box::pin(host::update::run(session, *update)).await,
        HostVerb::Cordon(object) => host::update::set_cordoned(session, object, true).await,
        HostVerb::Uncordon(object) => host::update::set_cordoned(session, object, false).await,
        HostVerb::Drain(args) => Box::pin(host::drain::run(session, args)).await,
        HostVerb::ConfirmDead { host: object, yes_i_am_sure } => {
            host::confirm_dead::run(session, object, yes_i_am_sure).await
        }
        HostVerb::Remove { host: object, never_returns } => host::remove::run(session, object, never_returns).await,
        HostVerb::Add { name, count, join_token } => {
            let name = name.unwrap_or_default();
            let joiner = Joiner { role: v1::IdentityRole::Host, name: &name, count: count.unwrap_or(1) };
            token::create_join_token(session, joiner, join_token).await
        }
        HostVerb::Orphans => host::orphans::run(session).await,
        HostVerb::RemoveOrphan { host, uid, yes, request_id } => {
            host::orphans::remove(session, host, uid, yes, request_id).await
        }
    }
}
