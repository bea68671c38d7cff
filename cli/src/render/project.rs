//! Projects as text.

use std::collections::BTreeSet;

use berth_model::project::QuotaResource;
use berth_view::ProjectView;

use super::table::{Cell, Table};
use super::{Style, fields, indented, key_value_list, keyword, time_with_age};

/// Formats an amount in the unit of its resource. An unknown resource stays a plain number.
fn format_amount(name: &str, amount: u64) -> String {
    name.parse::<QuotaResource>().map_or_else(|_| amount.to_string(), |resource| resource.format_amount(amount))
}

/// `3 of 10`, or `3` without a quota.
fn usage_of_quota(project: &ProjectView, resource: QuotaResource) -> String {
    let name = resource.name();
    let usage = format_amount(name, project.usage.get(name).copied().unwrap_or_default());
    match project.quota.get(name) {
        Some(quota) => format!("{usage} of {}", format_amount(name, *quota)),
        None => usage,
    }
}

/// Only the most important resources.
pub(crate) fn list(projects: &[ProjectView], style: Style) -> String {
    if projects.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["NAME", "VMS", "CPUS", "MEMORY", "VOLUMES", "STORAGE"]);
    for project in projects {
        let [vms, cpus, memory, volumes, storage] = [
            QuotaResource::Vms,
            QuotaResource::Cpus,
            QuotaResource::Memory,
            QuotaResource::Volumes,
            QuotaResource::Storage,
        ]
        .map(|resource| Cell::plain(usage_of_quota(project, resource)));
        table.add_row([Cell::plain(&project.metadata.name), vms, cpus, memory, volumes, storage]);
    }
    table.render(style.colour)
}

pub(crate) fn show(project: &ProjectView, style: Style) -> String {
    let mut rows = vec![
        ("Name", project.metadata.name.clone()),
        ("Uid", project.metadata.uid.clone()),
        ("Created", time_with_age(project.metadata.created_at, style)),
    ];
    if !project.metadata.labels.is_empty() {
        rows.push(("Labels", key_value_list(&project.metadata.labels)));
    }
    rows.extend(project.default_protection.map(|protection| ("Default protection", keyword(&protection))));
    let mut table = Table::new(["QUANTITY", "USED", "QUOTA"]);
    // For an earlier revision, only the quota is known.
    let counted: BTreeSet<&String> = project.usage.keys().chain(project.quota.keys()).collect();
    for name in counted {
        let [usage, quota] = [&project.usage, &project.quota]
            .map(|amounts| amounts.get(name).map_or_else(|| "-".to_owned(), |value| format_amount(name, *value)));
        table.add_row([Cell::plain(name), Cell::plain(usage), Cell::plain(quota)]);
    }
    format!("{}\nUsage\n{}", fields(&rows), indented(&table.render(style.colour)))
}

#[cfg(test)]
mod tests {
    use berth_model::Timestamp;
    use berth_proto::v1;

    use super::*;

    #[test]
    fn usage_and_quota_are_shown_in_units() {
        let amounts =
            |pairs: &[(&str, u64)]| pairs.iter().map(|(name, amount)| ((*name).to_owned(), *amount)).collect();
        let project = ProjectView::from(v1::Project {
            meta: Some(v1::Meta { name: "shop".into(), ..v1::Meta::default() }),
            quota: amounts(&[("vms", 10), ("memory", 8 << 30)]),
            usage: amounts(&[("vms", 3), ("cpus", 6), ("memory", 3 << 30), ("pods", 7)]),
            default_protection: v1::Protection::On.into(),
        });
        let style = Style { colour: false, now: Timestamp::default() };
        let listed = list(std::slice::from_ref(&project), style);
        assert!(listed.contains("3 of 10") && listed.contains("3GiB of 8GiB"), "{listed}");
        let shown = show(&project, style);
        let row = |name: &str| {
            let line = shown.lines().find(|line| line.trim_start().starts_with(name)).unwrap_or_default();
            line.split_whitespace().map(str::to_owned).collect::<Vec<_>>()
        };
        assert_eq!(row("memory"), ["memory", "3GiB", "8GiB"]);
        assert_eq!(row("Default").last().unwrap(), "on");
        assert_eq!(row("cpus"), ["cpus", "6", "-"]);
        assert_eq!(row("pods"), ["pods", "7", "-"], "resources that only a newer controller knows are shown too");
    }
}
