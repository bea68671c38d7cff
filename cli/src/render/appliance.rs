//! A machine that runs the system image, as text.

use berth_text::terminal::single_line;
use berth_view::appliance::ApplianceView;

use super::table::{Cell, Table};
use super::{Style, fields};

pub(crate) fn details(appliance: &ApplianceView, style: Style) -> String {
    let mut rows: Vec<_> = appliance.addresses.iter().map(|address| ("Address", single_line(address))).collect();
    rows.extend(appliance.disks.iter().map(|disk| ("Disk", single_line(disk))));
    let mirror = match &appliance.mirror {
        None => "none".to_owned(),
        Some(mirror) if mirror.problem.is_empty() => format!("complete on {}", mirror.disks.join(" and ")),
        Some(mirror) => mirror.problem.clone(),
    };
    rows.push(("Mirror", single_line(&mirror)));
    if let Some(trial) = &appliance.trial {
        let state = match (trial.confirmed, trial.undone_because.as_str()) {
            (true, _) => "confirmed".to_owned(),
            (false, "") if !trial.applied => "is being applied".to_owned(),
            (false, "") => "waits for its confirmation".to_owned(),
            (false, reason) => format!("undone: {}", single_line(reason)),
        };
        rows.push(("Last change", state));
    }
    let mut ports = Table::new(["PORT", "MAC", "LINK"]);
    for port in &appliance.ports {
        let link = if port.connected { "connected" } else { "no cable" };
        ports.add_row([Cell::plain(&port.name), Cell::plain(&port.mac), Cell::plain(link)]);
    }
    format!("{}\n{}", fields(&rows), ports.render(style.colour))
}
