//! Preferences as text.

use berth_view::spec::tuning_lines;
use berth_view::{PreferenceSpecView, PreferenceView};

use super::table::{Cell, Table};
use super::{Style, fields, keyword, text_or_dash, yes_or_no};

pub(crate) fn list(preferences: &[PreferenceView], style: Style) -> String {
    if preferences.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["NAME", "BUILT IN", "WISHES"]);
    for one in preferences {
        table.add_row([
            Cell::plain(&one.metadata.name),
            Cell::plain(yes_or_no(one.built_in)),
            Cell::plain(settings_text(&one.spec)),
        ]);
    }
    table.render(style.colour)
}

pub(crate) fn show(one: &PreferenceView, style: Style) -> String {
    fields(&[
        ("Name", one.metadata.name.clone()),
        ("Uid", one.metadata.uid.clone()),
        ("Built in", yes_or_no(one.built_in).to_owned()),
        ("Created", super::time_with_age(one.metadata.created_at, style)),
        ("Wishes", settings_text(&one.spec)),
    ])
}

fn settings_text(spec: &PreferenceSpecView) -> String {
    let mut words = tuning_lines(&spec.tuning);
    words.extend(spec.guest.to_lines());
    words.extend(spec.protection.map(|protection| format!("protection {}", keyword(&protection))));
    text_or_dash(&words.join(", ")).to_owned()
}
