//! `berth pool`.

use std::collections::BTreeSet;
use std::time::Duration;

use berth_model::storage::PoolAccess;
use berth_proto::v1;
use berth_proto::v1::pool_service_client::PoolServiceClient;
use berth_view::pool::{CopySpecView, PoolSpecView};
use berth_view::spec::ByteAmount;
use berth_view::{ListView, PoolView};
use tokio::time::Instant;

use super::request::{none_if_rejected, object_write, plain_write, qualified_secret, send};
use super::{Session, host, machine_details, migration, require_field};
use crate::args::common::ObjectArgs;
use crate::args::pool::{Copying, Create, Verb};
use crate::client::{Channel, MAX_RESPONSE_BYTES, RequestKind};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

/// Hosts check a new pool within a few seconds.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The list of all hosts is large, and it takes three missed heartbeats until one is suspect.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(3);
/// Like the default of `berth pool create`.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(60);
/// Many hosts usually have the same problem, and `berth pool show` lists all.
const MAX_SHOWN_PROBLEMS: usize = 10;

pub(super) fn service_client(channel: Channel) -> PoolServiceClient<Channel> {
    PoolServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

pub(super) fn check_command(name: &str) -> String {
    format!("berth pool show {name}")
}

pub(super) async fn run(mut session: Session<'_>, verb: Verb) -> Result<ExitStatus, Failure> {
    match verb {
        Verb::Create(args) => create(&mut session, *args).await?,
        Verb::List => {
            let request = v1::ListPoolsRequest { consistency: session.consistency() };
            let answer = send!(session, &RequestKind::Read, service_client, list_pools, request)?;
            let list = ListView::new("Pool", answer.revision, answer.pools.into_iter().map(PoolView::from).collect());
            session.print(&list, |style| render::pool::list(&list.items, style))?;
        }
        Verb::Show { name } => {
            let pool = get(&mut session, &name).await?;
            session.print(&pool, |style| render::pool::show(&pool, style))?;
        }
        Verb::Update { object, take_over: true, .. } => Box::pin(take_over(&mut session, object)).await?,
        Verb::Update {
            object,
            overcommit,
            devices,
            witness,
            no_witness,
            monitors,
            take_over: false,
            stop_copying,
            copying,
        } => {
            let copy = changed_copy(&mut session, &object.name, stop_copying, copying).await?;
            let witness_lun = witness.or_else(|| no_witness.then(String::new));
            if witness_lun.is_some() || !monitors.is_empty() {
                migration::require_support(&mut session).await?;
            }
            let (write, kind) = object_write(&object, check_command(&object.name));
            let remark = if monitors.is_empty() {
                String::new()
            } else {
                format!("; '{}' shows whether hosts reach these monitors", check_command(&object.name))
            };
            let request = v1::UpdatePoolRequest {
                write,
                name: object.name,
                overcommit_percent: overcommit,
                add_devices: devices,
                copy,
                monitors,
                witness_lun,
                ..Default::default()
            };
            let mut pool = from_answer(send!(session, &kind, service_client, update_pool, request)?)?;
            if stop_copying {
                let failure =
                    Failure::failed(format!("pool {} is no longer a copy, but no host can use it", pool.metadata.name));
                pool = wait_for_hosts(&mut session, &pool.metadata.name, TAKE_OVER_TIMEOUT, failure).await?;
            }
            session.print(&pool, |_| format!("updated pool {}{remark}\n", pool.metadata.name))?;
        }
        Verb::Key { name } => {
            let request = v1::GetPoolRequest { consistency: session.consistency(), name };
            let answer = send!(session, &RequestKind::Read, service_client, export_pool_key, request)?;
            session.printer.print_bytes(&answer.key)?;
        }
        Verb::Delete { object, keep_backups } => {
            let (write, kind) = object_write(&object, check_command(&object.name));
            let request = v1::DeletePoolRequest { write, name: object.name.clone(), keep_backups };
            send!(session, &kind, service_client, delete_pool, request)?;
            session.print_text(&format!("deleted pool {}\n", object.name))?;
        }
    }
    Ok(ExitStatus::Ok)
}

/// Fails if the controller is of release 0.1, which would ignore the storage options of a new VM or volume.
pub(super) async fn require_support(session: &mut Session<'_>) -> Result<(), Failure> {
    match super::storageclass::fetch(session).await {
        Err(failure) if failure.status() != ExitStatus::Denied => Err(failure),
        Ok(_) | Err(_) => Ok(()),
    }
}

fn from_answer(answer: v1::PoolAnswer) -> Result<PoolView, Failure> {
    require_field(answer.pool, "pool").map(PoolView::from)
}

pub(super) async fn get(session: &mut Session<'_>, name: &str) -> Result<PoolView, Failure> {
    let request = v1::GetPoolRequest { consistency: session.consistency(), name: name.into() };
    from_answer(send!(session, &RequestKind::Read, service_client, get_pool, request)?)
}

async fn create(session: &mut Session<'_>, args: Create) -> Result<(), Failure> {
    let Create {
        name,
        kind,
        path,
        thin_pool,
        devices,
        nfs,
        nfs_options,
        portals,
        target,
        ceph_pool,
        monitors,
        ceph_user,
        witness,
        url,
        secret,
        region,
        key_secret,
        read_only,
        take_over,
        copy_of,
        copying,
        preallocate,
        overcommit,
        no_wait,
        wait_timeout,
        request_id,
    } = args;
    if copy_of.is_none() && copying != Copying::default() {
        return Err(Failure::usage("--keep-deleted and --bandwidth need --copy-of"));
    }
    machine_details::require_if(session, copy_of.is_some(), "--copy-of").await?;
    let [secret, key] =
        [secret, key_secret].map(|name| name.map(|name| qualified_secret(&session.global.project, name)));
    let access = (read_only || take_over)
        .then(|| if read_only { PoolAccess::ReadOnly } else { PoolAccess::TakeOver }.name().into());
    let spec = PoolSpecView {
        kind,
        path,
        thin_pool,
        devices,
        nfs,
        nfs_options,
        portals,
        target,
        ceph_pool,
        monitors,
        ceph_user,
        url,
        region,
        secret,
        overcommit_percent: overcommit,
        preallocate: preallocate.then_some(true),
        witness,
        access,
        key,
        schedules: None,
        copy: copy_of.map(|source| copy_spec(source, copying)),
    };
    machine_details::require_if(session, spec.has_server(), "--nfs or --portal").await?;
    let has_newer_settings = spec.has_newer_settings();
    let spec = spec
        .to_wire(false)
        .map_err(|reason| Failure::usage(reason).hint("see the examples in 'berth pool create --help'"))?;
    if has_newer_settings {
        migration::require_support(session).await?;
    }
    let (write, kind) = plain_write(request_id.as_deref(), check_command(&name));
    let request = v1::CreatePoolRequest { write, name: name.clone(), spec: Some(spec) };
    let answer = send!(session, &kind, service_client, create_pool, request)?;
    session.print_warnings(&answer.warnings);
    check_preallocation(preallocate, &answer)?;
    let pool = from_answer(answer)?;
    if no_wait {
        return session.print(&pool, |_| format!("created pool {name}\n"));
    }
    let pool = wait_until_checked(session, &name, wait_timeout).await?;
    let (ready, all) = (pool.status.ready_hosts, pool.status.hosts.len());
    session.print(&pool, |_| format!("created pool {name}; {ready} of {all} hosts can use it\n"))
}

fn copy_spec(of: String, Copying { keep_deleted, bandwidth }: Copying) -> CopySpecView {
    CopySpecView { of, keep_deleted, bandwidth: bandwidth.map(ByteAmount) }
}

async fn changed_copy(
    session: &mut Session<'_>,
    name: &str,
    stops: bool,
    copying: Copying,
) -> Result<Option<v1::PoolCopySettings>, Failure> {
    if !stops && copying == Copying::default() {
        return Ok(None);
    }
    let present = get(session, name).await?.spec.copy;
    let present = present.ok_or_else(|| Failure::failed(format!("pool {name} is no copy")).code("BE-1060"))?;
    let changed =
        if stops { CopySpecView::default() } else { copy_spec(present.of.clone(), copying).or(Some(&present)) };
    Ok(Some(changed.into()))
}

async fn take_over(session: &mut Session<'_>, object: ObjectArgs) -> Result<(), Failure> {
    session.require_fresh_reads();
    let before = get(session, &object.name).await?;
    let ((write, kind), name) = (object_write(&object, check_command(&object.name)), object.name);
    let request = v1::UpdatePoolRequest { write, name: name.clone(), take_over: true, ..Default::default() };
    let answer = send!(session, &kind, service_client, update_pool, request)?;
    session.print_warnings(&answer.warnings);
    let after = from_answer(answer)?;
    // A request that is repeated with its ID changes no UID either.
    let is_repeated = object.request_id.is_some() && after.spec.access.is_some();
    // A pool for disks keeps its UID.
    let has_changed = after.metadata.uid != before.metadata.uid || before.status.withheld && !after.status.withheld;
    if !has_changed && !is_repeated {
        return Err(
            Failure::failed(format!("the controller is too old to take pool {name} over")).hint("upgrade it first")
        );
    }
    let failure = Failure::failed(format!("no host has taken pool {name} over yet"))
        .hint(format!("hosts keep trying: remove the cause and see '{}'", check_command(&name)));
    let pool = wait_for_hosts(session, &name, TAKE_OVER_TIMEOUT, failure).await?;
    let (ready, all) = (pool.status.ready_hosts, pool.status.hosts.len());
    session.print(&pool, |_| format!("took pool {name} over; {ready} of {all} hosts can use it\n"))
}

/// Waits until the hosts that are alive have checked a new pool. Fails if there are hosts, and none can use it.
pub(super) async fn wait_until_checked(
    session: &mut Session<'_>,
    name: &str,
    timeout: Duration,
) -> Result<PoolView, Failure> {
    let failure = Failure::failed(format!("pool {name} was created, but no host can use it")).hint(format!(
        "hosts keep checking it: remove the cause and see '{}', or run 'berth pool delete {name}'",
        check_command(name)
    ));
    wait_for_hosts(session, name, timeout, failure).await
}

/// `failure` is the result if no host can use the pool.
async fn wait_for_hosts(
    session: &mut Session<'_>,
    name: &str,
    timeout: Duration,
    failure: Failure,
) -> Result<PoolView, Failure> {
    session.require_fresh_reads();
    let mut offline = offline_hosts(session).await?;
    let started = Instant::now();
    let mut listed_at = started;
    let pool = loop {
        let pool = get(session, name).await?;
        // A host may die meanwhile. While no host has the pool, waiting is better than failing for a short silence.
        if pool.status.ready_hosts > 0 && listed_at.elapsed() >= LIVENESS_INTERVAL {
            (offline, listed_at) = (offline_hosts(session).await?, Instant::now());
        }
        let is_being_read = pool.status.being_read && pool.status.ready_hosts > 0;
        if !is_being_read && pool.status.hosts.iter().all(|host| host.checked || offline.contains(&host.host))
            || started.elapsed() >= timeout
        {
            break pool;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let problems =
        pool.status.hosts.iter().filter(|host| !host.ready).take(MAX_SHOWN_PROBLEMS).map(render::pool::problem);
    if pool.status.ready_hosts == 0 && !pool.status.hosts.is_empty() {
        return Err(problems.fold(failure, Failure::note));
    }
    for problem in problems {
        session.printer.print_warning(&format!("pool {name} is not ready on {problem}"));
    }
    if pool.status.being_read {
        session
            .printer
            .print_warning(&format!("pool {name} is still being read, so not all its backups are listed yet"));
    }
    Ok(pool)
}

/// Names of the hosts that are not alive; none if the caller may not list hosts.
async fn offline_hosts(session: &mut Session<'_>) -> Result<BTreeSet<String>, Failure> {
    let (hosts, _) = none_if_rejected(host::list::fetch(session).await)?.unwrap_or_default();
    Ok(hosts.into_iter().filter(|host| host.status.liveness != "Alive").map(|host| host.metadata.name).collect())
}

/// A controller of release 0.3 ignores the field.
pub(crate) fn check_preallocation(is_requested: bool, answer: &v1::PoolAnswer) -> Result<(), Failure> {
    if !is_requested || answer.pool.as_ref().and_then(|pool| pool.spec.as_ref()).is_some_and(|spec| spec.preallocate) {
        return Ok(());
    }
    Err(Failure::failed("the pool was created, but its controller is too old to preallocate disks")
        .hint("delete the pool, upgrade the controllers, and run 'berth cluster raise-version'"))
}
