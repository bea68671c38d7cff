//! `berth host confirm-dead`.

use std::io::{BufRead, IsTerminal, Write};

use berth_proto::v1;
use serde::Serialize;

use super::super::{Session, WriteOptions};
use super::{service_client, update};
use crate::args::common::ObjectArgs;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

fn warning(name: &str) -> String {
    format!(
        "\
THIS CANNOT BE UNDONE.
You are about to confirm that the host {name:?} is DEAD. Its VMs will be started on other hosts. Those with an
ordinary local boot disk get a NEW disk from their image; the present one, with all data, stays on the dead host.
If it is still running and only lost its network connection, each of its VMs runs TWICE, which can destroy a shared disk.
Make sure that the machine is off: check the machine itself or its power supply.
"
    )
}

/// Asks for the name again, then sends the request.
pub(in crate::commands) async fn run(
    mut session: Session<'_>,
    host: ObjectArgs,
    yes_i_am_sure: Option<String>,
) -> Result<ExitStatus, Failure> {
    let name_again = match yes_i_am_sure {
        Some(again) => again,
        None => prompt_for_host_name(&host.name)?,
    };
    if name_again != host.name {
        return Err(Failure::usage(format!(
            "{name_again:?} does not match the host name {:?}; no host was confirmed dead",
            host.name
        ))
        .code("BE-1021")
        .hint("enter the same host name twice"));
    }
    let WriteOptions { write, request_kind } = update::write_options(&host);
    let request = v1::ConfirmDeadRequest { write: Some(write), name: host.name.clone(), name_again };
    let answer =
        session
            .client
            .call(&request_kind, request, |channel, request| async move {
                service_client(channel).confirm_dead(request).await
            })
            .await?;
    if !answer.vms_with_new_disk.is_empty() {
        let vms = answer.vms_with_new_disk.join(", ");
        let warning =
            format!("these VMs get a new boot disk elsewhere, and only host {} has their data: {vms}", host.name);
        session.printer.print_warning(&warning);
    }
    let view = ConfirmedDeadView { host: host.name, evicted: answer.evicted, revision: answer.revision };
    session.print(&view, |_| {
        format!(
            "host {} is confirmed dead, and has lost {}\n\
             its VMs start elsewhere if possible, unless their run strategy is Once or Manual\n\
             'berth vm explain NAME' shows why a VM gets no host, such as because of a volume on the dead host\n\
             if the host returns, it stops these VMs before it starts any other\n",
            view.host,
            render::counted(view.evicted as usize, "VM")
        )
    })?;
    Ok(ExitStatus::Ok)
}

fn prompt_for_host_name(name: &str) -> Result<String, Failure> {
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        return Err(Failure::usage("this requires confirmation, and standard input is not a terminal").hint(
            "in a script, repeat the host name with --yes-i-am-sure NAME; read 'berth host confirm-dead --help' first",
        ));
    }
    let mut err = std::io::stderr();
    write!(err, "{}\nType the name of the host to continue: ", warning(name))?;
    err.flush()?;
    let mut line = String::new();
    stdin.lock().read_line(&mut line)?;
    Ok(line.trim().to_owned())
}

#[derive(Serialize)]
struct ConfirmedDeadView {
    host: String,
    evicted: u32,
    revision: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_names_host_and_consequences() {
        let text = warning("h1");
        for message in ["CANNOT BE UNDONE", "\"h1\" is DEAD", "runs TWICE"] {
            assert!(text.contains(message), "{text}");
        }
    }
}
