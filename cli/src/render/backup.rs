//! Schedules, the backups of each VM, and the contents of a pool as text.

use berth_model::{Bytes, Timestamp};
use berth_view::PoolView;
use berth_view::snapshot::VmBackupsView;
use berth_view::spec::ScheduleSpec;
use serde::Serialize;

use super::table::{Cell, Table, Tone};
use super::{Style, text_or_dash};
use crate::duration::format_age;

#[derive(Serialize, Debug)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ScheduleView<'a> {
    pool: &'a str,
    #[serde(flatten)]
    spec: &'a ScheduleSpec,
    #[serde(skip_serializing_if = "Option::is_none")]
    state_saved_at: Option<&'a str>,
}

/// A disk or a state of the cluster, as the pool has it.
#[derive(Serialize, Debug, Default)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StoredView {
    pub(crate) project: String,
    pub(crate) name: String,
    pub(crate) volume: String,
    pub(crate) created_at: String,
    pub(crate) id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) size_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) damage: Option<String>,
}

pub(crate) fn schedules_of(pool: &PoolView) -> impl Iterator<Item = ScheduleView<'_>> {
    pool.spec.schedules.iter().flatten().map(|spec| ScheduleView {
        pool: &pool.metadata.name,
        spec,
        state_saved_at: pool.status.state_saved_at.get(&spec.name).map(String::as_str),
    })
}

pub(crate) fn schedules(schedules: &[ScheduleView<'_>], style: Style) -> String {
    let mut table = Table::new(["POOL", "NAME", "EVERY", "AT (UTC)", "VMS", "KEEP", "VERIFY", "STATE SAVED"]);
    for ScheduleView { pool, spec, state_saved_at } in schedules {
        let vms = spec.selector.as_deref().map(|selector| {
            format!(
                "{} in {}",
                if selector.is_empty() { "all" } else { selector },
                spec.project.as_deref().unwrap_or("all projects")
            )
        });
        let rules = [
            (spec.keep_last, "last"),
            (spec.keep_daily, "daily"),
            (spec.keep_weekly, "weekly"),
            (spec.keep_monthly, "monthly"),
            (spec.keep_yearly, "yearly"),
        ];
        let rules: Vec<_> =
            rules.iter().filter(|(count, _)| *count > 0).map(|(count, rule)| format!("{count} {rule}")).collect();
        let of_deleted = spec.keep_deleted.map_or_default(|span| format!("; {span} after deletion"));
        table.add_row([
            Cell::plain(*pool),
            Cell::plain(&spec.name),
            Cell::plain(spec.every.to_string()),
            Cell::plain(
                spec.time_zone.as_ref().map_or_else(|| spec.at.to_string(), |zone| format!("{} in {zone}", spec.at)),
            ),
            Cell::plain(vms.as_deref().unwrap_or("-")),
            Cell::plain(if rules.is_empty() { "all".into() } else { rules.join(", ") } + &of_deleted),
            Cell::plain(spec.verify_every.map_or_else(|| "-".into(), String::from)),
            Cell::plain(if spec.cluster_state { state_saved_at.unwrap_or("never") } else { "-" }),
        ]);
    }
    table.render(style.colour)
}

pub(crate) fn status(vms: &[VmBackupsView], all_projects: bool, style: Style) -> String {
    let mut table =
        Table::new(["PROJECT", "VM", "SCHEDULES", "BACKED UP", "VERIFIED", "GOOD", "DAMAGED", "LATEST", "NEXT"]);
    if !all_projects {
        table.hide_column(0);
    }
    let age = |time: Option<Timestamp>| {
        Cell::plain(time.map_or_else(|| "never".into(), |time| format!("{} ago", format_age(style.now.since(time)))))
    };
    for vm in vms {
        let schedules = if vm.overdue.is_empty() {
            Cell::plain(text_or_dash(&vm.schedules.join(",")))
        } else {
            let cause = if vm.waits_for.is_empty() { String::new() } else { format!(" ({})", vm.waits_for) };
            Cell::toned(format!("overdue: {}{cause}", vm.overdue.join(",")), Tone::Bad)
        };
        table.add_row([
            Cell::plain(&vm.project),
            Cell::plain(&vm.vm),
            schedules,
            age(vm.backed_up_at),
            age(vm.verified_at),
            Cell::plain(vm.good.to_string()),
            Cell::plain(vm.damaged.to_string()),
            Cell::plain(text_or_dash(&vm.latest)),
            Cell::plain(
                vm.next_at.map_or_else(|| "-".into(), |time| format!("in {}", format_age(time.since(style.now)))),
            ),
        ]);
    }
    table.render(style.colour)
}

pub(crate) fn stored(items: &[StoredView], style: Style) -> String {
    let mut table = Table::new(["PROJECT", "NAME", "VOLUME", "SIZE", "CREATED", "ID", "DAMAGE"]);
    for StoredView { project, name, volume, created_at, id, size_bytes, damage } in items {
        let (size, damage) =
            (size_bytes.map_or_default(|size| Bytes(size).to_string()), damage.clone().unwrap_or_default());
        table.add_row(
            [project, name, volume, &size, created_at, id, &damage].map(|text| Cell::plain(text_or_dash(text))),
        );
    }
    table.render(style.colour)
}
