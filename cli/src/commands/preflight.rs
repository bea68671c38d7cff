//! `berth preflight`.

use std::path::Path;

use berth_model::Name;
use berth_pki::Token;
use berth_view::API_VERSION;
use serde::Serialize;

use crate::args::Global;
use crate::args::preflight::{MachineRole, Preflight};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::preflight::{self, Cluster, Finding, Verdict};
use crate::printer::Printer;
use crate::render::{self, Style};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PreflightView {
    api_version: &'static str,
    kind: &'static str,
    findings: Vec<Finding>,
}

/// Exits with 1 if a check failed.
pub(super) async fn run(global: &Global, printer: &mut Printer, args: Preflight) -> Result<ExitStatus, Failure> {
    let Preflight { role: roles, name, data_dir } = args;
    let roles = if roles.is_empty() { installed_roles(Path::new("/usr/bin")) } else { roles };
    let token: Option<Token> = match &global.token {
        Some(text) => Some(text.parse().map_err(|error: berth_pki::TokenError| Failure::usage(error.to_string()))?),
        None => None,
    };
    if token.is_some() && global.endpoint.is_empty() {
        return Err(Failure::usage("no controller is given").hint("name one with --endpoint, such as 10.0.0.1:7440"));
    }
    let checked_roles = roles.clone();
    let checks = tokio::task::spawn_blocking(move || preflight::check_machine(&checked_roles, &data_dir));
    let mut findings = checks.await.map_err(|error| Failure::failed(error.to_string()).code("BE-9001"))?;
    match &token {
        Some(token) => {
            let name = match name {
                Some(name) => name,
                None => hostname()?,
            };
            let role = roles.first().copied().unwrap_or(MachineRole::Host);
            let kernel = berth_hostsys::kernel_version(Path::new("/")).unwrap_or_default();
            let cluster = Cluster { token, controllers: &global.endpoint, role, name: &name };
            let kernel = kernel.trim_start_matches("Linux ");
            findings.extend(preflight::check_cluster(&cluster, || super::now().as_millis(), kernel).await);
        }
        None => printer.print_note(
            "checked without a cluster; with --endpoint ADDRESS and --token TOKEN of the join command, it is checked too",
        ),
    }
    let has_failed = findings.iter().any(|finding| finding.verdict == Verdict::Failed);
    let view = PreflightView { api_version: API_VERSION, kind: "Preflight", findings };
    let style = Style { colour: printer.uses_colour(), now: super::now() };
    let text = render::output(global.output, &view, || render::preflight::findings(&view.findings, style))?;
    printer.print_data(&text)?;
    Ok(if has_failed { ExitStatus::Failed } else { ExitStatus::Ok })
}

/// The roles whose daemons are installed; a host if there are none.
fn installed_roles(programs: &Path) -> Vec<MachineRole> {
    let all = [(MachineRole::Host, "berth-hostd"), (MachineRole::Controller, "berth-controller")];
    let roles: Vec<_> =
        all.into_iter().filter(|(_, program)| programs.join(program).exists()).map(|(role, _)| role).collect();
    if roles.is_empty() { vec![MachineRole::Host] } else { roles }
}

/// The name that `join` would use.
fn hostname() -> Result<String, Failure> {
    let hostname = nix::unistd::gethostname().map_err(|error| Failure::failed(error.to_string()))?;
    let hostname = hostname.to_string_lossy().to_lowercase();
    let name = hostname.split('.').next().unwrap_or_default();
    match name.parse::<Name>() {
        Ok(name) => Ok(name.to_string()),
        Err(error) => Err(Failure::usage(format!("the hostname {hostname:?} is not a valid name: {error}"))
            .hint("set one with --name")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installed_daemons_decide_roles() {
        let programs = tempfile::tempdir().unwrap();
        assert_eq!(installed_roles(programs.path()), [MachineRole::Host]);
        std::fs::write(programs.path().join("berth-controller"), "").unwrap();
        assert_eq!(installed_roles(programs.path()), [MachineRole::Controller]);
        std::fs::write(programs.path().join("berth-hostd"), "").unwrap();
        assert_eq!(installed_roles(programs.path()), [MachineRole::Host, MachineRole::Controller]);
    }
}
