//! Changes as text.

use berth_text::terminal::single_line;
use berth_view::{AccessView, AuditSettingsView, ChainView, ChangeView, HistoryView};

use super::table::{Cell, Table};
use super::{Style, text_or_dash};
use crate::duration::format_age;

pub(crate) fn list(history: &HistoryView, style: Style) -> String {
    if history.items.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["REVISION", "AGE", "ACTOR", "COMMAND", "OBJECT", ""]);
    for change in &history.items {
        table.add_row([
            Cell::plain(change.revision.to_string()),
            Cell::plain(format_age(style.now.since(change.at))),
            Cell::plain(&change.actor),
            Cell::plain(&change.command),
            Cell::plain(object_name(change)),
            Cell::plain(existence_change(change)),
        ]);
    }
    let mut text = table.render(style.colour);
    if history.more {
        text.push_str("older changes are not shown; use a higher --limit, up to 1000, or 'berth audit export'\n");
    }
    text
}

/// One change in a line.
pub(crate) fn change_line(change: &ChangeView) -> String {
    let ChangeView { revision, actor, command, at, .. } = change;
    single_line(format!("{actor} with {command} at revision {revision}, {at}"))
}

fn object_name(change: &ChangeView) -> String {
    let kind = change.object.to_lowercase();
    if matches!(kind.as_str(), "vm" | "snapshot" | "guestcluster") {
        format!("{kind} {}/{}", change.project, change.name)
    } else {
        format!("{kind} {}", change.name)
    }
}

fn existence_change(change: &ChangeView) -> &'static str {
    match (change.previous_revision, change.exists) {
        (0, _) => "created",
        (_, false) => "removed",
        (_, true) => "",
    }
}
pub(crate) fn chain(chain: &ChainView) -> String {
    let ChainView { changes, oldest_revision, revision, link, .. } = chain;
    format!(
        "Verified {changes} changes after revision {oldest_revision}: none was altered.\n\
         To check the same changes again later, store this hash outside the cluster and pass it to 'berth audit verify --since':\n\
         {revision}:{link}\n"
    )
}
pub(crate) fn accesses(accesses: &[AccessView], style: Style) -> String {
    if accesses.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["AGE", "ACTOR", "FROM", "OUTCOME", "WHAT", "THROUGH"]);
    for one in accesses {
        let more = if one.suppressed > 0 { format!(" (after {} more)", one.suppressed) } else { String::new() };
        table.add_row([
            Cell::plain(format_age(style.now.since(one.at))),
            Cell::plain(text_or_dash(&one.actor)),
            Cell::plain(&one.from),
            Cell::plain(&one.outcome),
            Cell::plain(format!("{} {}{more}", one.method, one.about).trim_end()),
            Cell::plain(&one.member),
        ]);
    }
    table.render(style.colour)
}

pub(crate) fn audit_settings(settings: &AuditSettingsView) -> String {
    let AuditSettingsView { retention, begins_at, used_percent, .. } = settings;
    let oldest = begins_at.map_or_else(|| "-".to_owned(), |time| time.to_string());
    format!("Retention:   {retention}\nOldest:      {oldest}\nSpace used:  {used_percent} %\n")
}
