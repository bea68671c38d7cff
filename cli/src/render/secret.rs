//! Secrets as text.

use berth_view::SecretView;

use super::Style;
use super::table::{Cell, Table};
use crate::duration::format_age;

/// The project is only shown if the list may contain several.
pub(crate) fn list(secrets: &[SecretView], all_projects: bool, style: Style) -> String {
    if secrets.is_empty() {
        return String::new();
    }
    let row = |secret: &SecretView| {
        [
            Cell::plain(&secret.metadata.name),
            Cell::plain(secret.size.to_string()),
            Cell::plain(format_age(style.now.since(secret.metadata.created_at))),
        ]
    };
    if !all_projects {
        let mut table = Table::new(["NAME", "SIZE", "AGE"]);
        for secret in secrets {
            table.add_row(row(secret));
        }
        return table.render(style.colour);
    }
    let mut table = Table::new(["PROJECT", "NAME", "SIZE", "AGE"]);
    for secret in secrets {
        let [name, size, format_age] = row(secret);
        table.add_row([Cell::plain(&secret.metadata.project), name, size, format_age]);
    }
    table.render(style.colour)
}
