//! `berth vm nic`.

use berth_proto::v1;
use berth_view::VmView;

use super::super::{Session, WriteOptions, network_object, require_field};
use super::{disk, service_client};
use crate::args::network::{NicVerb, NicWriteArgs};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::wait;

pub(in crate::commands) async fn run(mut session: Session<'_>, verb: NicVerb) -> Result<ExitStatus, Failure> {
    let project = session.global.project.clone();
    let written = |name: &str, id: Option<&str>| WriteOptions::new(id, None, None, wait::check_command(&project, name));
    let (answer, waiting, mac, addresses) = match verb {
        NicVerb::Attach { vm: name, network, mac, ip, write_args: NicWriteArgs { request_id, waiting } } => {
            let WriteOptions { write, request_kind } = written(&name, request_id.as_deref());
            let mac = mac.map(|mac| mac.to_string()).unwrap_or_default();
            let v4 = ip.map(|ip| ip.to_string()).unwrap_or_default();
            let nic = Some(v1::NicSpec { network: network.to_string(), mac, v4 });
            let request = v1::AttachNicRequest { write: Some(write), project, name, nic };
            let call = session.client.call(&request_kind, request, |channel, request| async move {
                service_client(channel).attach_nic(request).await
            });
            let answer = call.await?;
            // The new NIC is the last one.
            let new = require_field(answer.vm.as_ref(), "VM")?.nics.last().and_then(|nic| nic.address.clone());
            let v1::NicAddress { mac, v4, v6 } = require_field(new, "NIC")?;
            let assigned = [v4, v6].into_iter().filter(|address| !["0.0.0.0", "::"].contains(&address.as_str()));
            let assigned = assigned.collect::<Vec<_>>().join(" and ");
            (answer, waiting, mac, if assigned.is_empty() { assigned } else { format!(" with {assigned}") })
        }
        NicVerb::Update { vm, mac, allow_address, disallow_address, write_args } => {
            let address = allow_address.or(disallow_address).expect("the parser requires one of the two");
            return network_object::allow_address(session, (vm, mac), (address, allow_address.is_some()), write_args)
                .await;
        }
        NicVerb::Detach { vm: name, mac, write_args: NicWriteArgs { request_id, waiting } } => {
            let WriteOptions { write, request_kind } = written(&name, request_id.as_deref());
            let mac = mac.to_string();
            let request = v1::DetachNicRequest { write: Some(write), project, name, mac: mac.clone() };
            let call = session.client.call(&request_kind, request, |channel, request| async move {
                service_client(channel).detach_nic(request).await
            });
            (call.await?, waiting, mac, String::new())
        }
    };
    let has_nic = |vm: &VmView| vm.status.macs.contains(&mac);
    Box::pin(disk::wait_for_devices(session, answer, waiting, has_nic, &format!("NIC {mac}{addresses}"))).await
}
