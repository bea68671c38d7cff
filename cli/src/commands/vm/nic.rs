//! `berth vm nic`.

use berth_model::network::MacAddress;
use berth_proto::v1;
use berth_view::VmView;

use super::super::{Session, WriteOptions, migration, network_object, require_field};
use super::{disk, get, service_client};
use crate::args::network::{NicVerb, NicWriteArgs};
use crate::args::site_network::NicOptionArgs;
use crate::commands::machine_details::require_if;
use crate::commands::request::{is_built_again, send};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::wait;

pub(in crate::commands) async fn run(mut session: Session<'_>, verb: NicVerb) -> Result<ExitStatus, Failure> {
    let project = session.global.project.clone();
    let written = |name: &str, id: Option<&str>| WriteOptions::new(id, None, None, wait::check_command(&project, name));
    let (answer, waiting, mac, addresses) = match verb {
        NicVerb::Attach {
            vm: name,
            network,
            mac,
            ip,
            prefixes,
            options,
            write_args: NicWriteArgs { request_id, waiting },
        } => {
            let options = options.applied_to(None).map_err(Failure::usage)?.as_ref().map(Into::into);
            require_if(&mut session, options.is_some(), "an option of a NIC").await?;
            if !prefixes.is_empty() {
                migration::require_support(&mut session).await?;
            }
            let WriteOptions { write, request_kind } = written(&name, request_id.as_deref());
            let mac = mac.map_or_default(|mac| mac.to_string());
            let v4 = ip.map_or_default(|ip| ip.to_string());
            let nic = Some(v1::NicSpec { network: network.to_string(), mac, v4, prefixes, options });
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
        NicVerb::Update {
            vm,
            mac,
            allow_address,
            disallow_address,
            allow_prefix,
            disallow_prefix,
            options,
            write_args,
        } => {
            let Some(address) = allow_address.or(disallow_address) else {
                return Box::pin(change(session, (vm, mac), [allow_prefix, disallow_prefix], options, write_args))
                    .await;
            };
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

/// Waits only for options. Hosts get prefixes within a second or two.
async fn change(
    mut session: Session<'_>,
    (name, mac): (String, Option<MacAddress>),
    [allowed, disallowed]: [Vec<String>; 2],
    options: NicOptionArgs,
    NicWriteArgs { request_id, waiting }: NicWriteArgs,
) -> Result<ExitStatus, Failure> {
    session.require_fresh_reads();
    migration::require_support(&mut session).await?;
    let (has_only_options, mut attempts) = (allowed.is_empty() && disallowed.is_empty(), 0);
    let (answer, settings) = loop {
        let VmView { metadata, spec, status, .. } = get(&mut session, name.clone()).await?;
        let at = match (mac, &status.macs[..]) {
            (Some(mac), macs) => macs.iter().position(|own| *own == mac.to_string()),
            (None, [] | [_]) => status.macs.first().map(|_| 0),
            (None, _) => return Err(Failure::usage(format!("VM {name} has several NICs")).hint("name one with --mac")),
        };
        let mut nics = spec.nics;
        let missing = || {
            Failure::failed(format!("VM {name} has no such NIC")).code("BE-2002").hint("'berth vm show' shows its NICs")
        };
        let nic = at.and_then(|at| nics.get_mut(at)).ok_or_else(missing)?;
        nic.options = options.clone().applied_to(nic.options.take()).map_err(Failure::usage)?;
        require_if(&mut session, nic.options.is_some(), "an option of a NIC").await?;
        let nothing = if has_only_options { "no option" } else { "no prefix" };
        let prefixes = &mut nic.prefixes;
        prefixes.retain(|prefix| !disallowed.contains(prefix));
        for prefix in &allowed {
            if !prefixes.contains(prefix) {
                prefixes.push(prefix.clone());
            }
        }
        let settings: Vec<_> = nic.prefixes.iter().cloned().chain(nic.option_texts()).collect();
        let settings = if settings.is_empty() { nothing.to_owned() } else { settings.join(", ") };
        let project = session.global.project.clone();
        // A repetition with the same ID reads another revision, and has to send the same request.
        let revision = request_id.is_none().then_some(metadata.revision);
        let WriteOptions { write, request_kind } = WriteOptions::new(
            request_id.as_deref(),
            Some(metadata.uid),
            revision,
            wait::check_command(&project, &name),
        );
        let nics = Some(v1::Nics { nics: nics.into_iter().map(Into::into).collect() });
        let (spec, fields) = (Some(v1::VmSpec { nics, ..v1::VmSpec::default() }), vec!["nics".to_owned()]);
        let request = v1::UpdateVmRequest { write: Some(write), project, name: name.clone(), spec, fields };
        let answer = send!(session, &request_kind, service_client, update_vm, request);
        if !is_built_again(&answer, &mut attempts) {
            break (answer?, settings);
        }
    };
    if has_only_options {
        return Box::pin(disk::wait_for_devices(session, answer, waiting, |_| true, &format!("a NIC with {settings}")))
            .await;
    }
    let vm = VmView::from(require_field(answer.vm, "VM")?);
    session.print(&vm, |_| format!("the NIC of VM {name} now has {settings}\n"))?;
    Ok(ExitStatus::Ok)
}
