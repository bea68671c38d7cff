//! Reads and switches the power of a host's machine. The called controller talks to the BMC itself.

use std::sync::Arc;

use berth_control::failover::hosts::{bmc_failure, is_machine_off, open_bmc};
use berth_control::ports::Hosts as _;
use berth_control::{Consistency, Error, admit};
use berth_model::access::Right;
use berth_model::failover::PowerAction;
use berth_model::host::Host;
use berth_proto::convert::power_action_from_wire;
use berth_proto::v1;
use berth_state::Cluster;
use tonic::{Request, Status};

use crate::access_log::AccessLogEntry;
use crate::grpc::{ServiceContext, auth, caller, error, host};

pub(super) async fn read(
    context: &ServiceContext,
    request: Request<v1::GetPowerRequest>,
) -> Result<v1::PowerAnswer, Status> {
    let (reader, request) = caller::parse_read_request(context, request).await?;
    let view = reader.authorise_cluster_wide(Right::HostRead).map_err(error::status)?;
    let host = admit::find_host(view, &host::target(None, request.host)).map_err(error::status)?;
    let access = open_bmc(view, host, context.cluster_handle.seal()).map_err(error::status)?;
    let is_off = is_machine_off(host, context.hosts.read_bmc(&access).await).map_err(error::status)?;
    Ok(v1::PowerAnswer { is_off })
}

pub(super) async fn switch(
    context: &ServiceContext,
    request: Request<v1::SwitchPowerRequest>,
) -> Result<v1::PowerAnswer, Status> {
    let (from, actor) = (auth::client_address(&request), caller::actor(&request)?);
    let reader = context.cluster_handle.reader(actor, Consistency::Linearizable).await.map_err(error::status)?;
    let view = Arc::clone(reader.authorise_cluster_wide(Right::HostConfirmDead).map_err(error::status)?);
    let v1::SwitchPowerRequest { host, action } = request.into_inner();
    let action = power_action_from_wire(action).map_err(|invalid| error::malformed(&invalid))?;
    let host = Arc::clone(admit::find_host(&view, &host::target(None, host)).map_err(error::status)?);
    let word = match action {
        PowerAction::On => "on",
        PowerAction::Off => "off",
        PowerAction::Reset => "reset",
    };
    let entry = AccessLogEntry {
        actor: reader.actor().to_string(),
        from,
        method: "FailoverService/SwitchPower".into(),
        about: format!("{}: {word}", host.meta.name),
        ..AccessLogEntry::default()
    };
    // A task of its own, so that a client which hangs up cannot switch a machine without an entry in the log.
    let context = context.clone();
    let task = tokio::spawn(async move {
        let result = check_and_switch(&context, &view, &host, action).await;
        let outcome = result.as_ref().map_or_else(|error| error.code, |_| "ok").into();
        context.access_log.record(AccessLogEntry { outcome, ..entry });
        result
    });
    task.await.map_err(|failed| error::internal("cannot switch the machine", &failed))?.map_err(error::status)
}

async fn check_and_switch(
    context: &ServiceContext,
    view: &Cluster,
    host: &Host,
    action: PowerAction,
) -> Result<v1::PowerAnswer, Error> {
    let access = open_bmc(view, host, context.cluster_handle.seal())?;
    let is_off = is_machine_off(host, context.hosts.read_bmc(&access).await)?;
    if let Err(reason) = context.hosts.switch_power(&access, action).await {
        context.cluster_handle.note_failed_switch(host, &reason).await;
        return Err(bmc_failure(host, &reason));
    }
    Ok(v1::PowerAnswer { is_off })
}
