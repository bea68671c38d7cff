//! Sets up the distribution's Ceph on this host (decision 27).
//!
//! The daemon's sandbox permits neither disks nor `/etc`. So the daemon only books Ceph's resources, and passes each order of
//! the leader to a helper, `berth-hostd ceph`, which systemd starts when its socket is used. Every step of the helper first
//! looks at what exists, so an order that a crash has interrupted is simply executed again.

pub(crate) mod booking;
mod cluster;
mod device;
mod ids;
mod member;
mod osd;
mod system;

use std::io::{self, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Duration;

use anyhow::{Context as _, Result};
use berth_proto::v1;
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::config::Config;

/// For an order to arrive, and for a report to be read.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
/// The helper sends it when it is an order's turn. So no order is executed whose sender has given up while it waited.
const READY: u8 = 1;

/// Has the helper execute an order.
pub(crate) async fn relay(config: &Config, order: &v1::HostCephOrder) -> Result<v1::HostCephReport> {
    let path = config.run_dir.join("ceph.sock");
    let connected = tokio::net::UnixStream::connect(&path).await;
    let mut stream = connected.context("cannot reach berth-ceph.socket, which the package berth-hostd brings")?;
    let exchange = async {
        stream.read_u8().await?;
        stream.write_all(&order.encode_length_delimited_to_vec()).await?;
        stream.shutdown().await?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await?;
        anyhow::Ok(v1::HostCephReport::decode_length_delimited(answer.as_slice())?)
    };
    exchange.await.ok().context("berth-ceph.service has ended without an answer, and is asked again")
}

/// Runs the helper, whose standard input is its listening socket. It executes one order at a time.
pub fn serve() -> Result<()> {
    let listener = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    listener.local_addr().context("only berth-ceph.socket can start this command")?;
    listener.set_nonblocking(false)?;
    loop {
        if let Err(error) = answer(listener.accept()?.0) {
            tracing::warn!(%error, "lost the connection to the host daemon");
        }
    }
}

fn answer(mut stream: UnixStream) -> Result<()> {
    stream.set_read_timeout(Some(TRANSFER_TIMEOUT))?;
    stream.set_write_timeout(Some(TRANSFER_TIMEOUT))?;
    stream.write_all(&[READY])?;
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes)?;
    let order = v1::HostCephOrder::decode_length_delimited(bytes.as_slice())?;
    let mut report = v1::HostCephReport::default();
    if let Err(error) = ids::with_uuids(order).and_then(|order| execute(&order, &mut report)) {
        report.problem = format!("{error:#}");
        tracing::warn!(error = report.problem, "cannot execute an order for Ceph");
    }
    Ok(stream.write_all(&ids::with_uids(report).encode_length_delimited_to_vec())?)
}

fn execute(order: &v1::HostCephOrder, report: &mut v1::HostCephReport) -> Result<()> {
    let member = order.member.as_ref().context("the order names no host")?;
    let needs_ceph = member.monitor || !order.new_disks.is_empty();
    if !needs_ceph && !member::is_configured(order) {
        (report.removed_disks, report.has_left) = (order.leaving_disks.clone(), true);
        return Ok(());
    }
    if !needs_ceph && order.leaving_disks.is_empty() && member::leave_if_unused()? {
        report.has_left = true;
        return Ok(());
    }
    let address = member::check(order, member)?;
    let replication = member::replication_address(order, address)?;
    report.address = address.to_string();
    if order.stage() == v1::CephStage::Checking {
        return Ok(());
    }
    member::configure(order, member, [address, replication])?;
    // A failure of one part must not hide the others.
    let monitor = if member.monitor { member::start_monitor_and_manager(order, &member.host) } else { Ok(()) };
    osd::execute(order, report);
    let cluster = order.cluster_work.as_ref().map_or(Ok(()), |work| cluster::execute(order, work, report));
    monitor.and(cluster)
}
