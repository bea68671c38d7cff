//! Events as text.

use berth_view::event::EventsView;

use super::Style;
use super::table::{Cell, Table};
use crate::duration::format_age;

pub(crate) fn list(events: &EventsView, style: Style) -> String {
    let mut text = table(events, style);
    if events.more {
        text.push_str("older events are not shown; use a higher --limit\n");
    }
    text
}

/// The latest events, below the description of a VM.
pub(crate) fn recent(events: &EventsView, style: Style) -> String {
    if events.items.is_empty() { String::new() } else { format!("\n{}", table(events, style)) }
}

fn table(events: &EventsView, style: Style) -> String {
    let mut table = Table::new(["AGE", "EVENT", "BY", ""]);
    for event in &events.items {
        table.add_row([
            Cell::plain(format_age(style.now.since(event.at))),
            Cell::plain(&event.reason),
            Cell::plain(&event.actor),
            Cell::plain(&event.message),
        ]);
    }
    table.render(style.colour)
}

#[cfg(test)]
mod tests {
    use berth_model::Timestamp;
    use berth_proto::v1;

    use super::*;

    #[test]
    fn events_are_listed_newest_first() {
        let event = |at_ms, reason: &str, message: &str, actor: &str| v1::VmEvent {
            at_ms,
            revision: 1,
            reason: reason.into(),
            message: message.into(),
            actor: actor.into(),
        };
        let events = EventsView::from(v1::ListVmEventsResponse {
            events: vec![event(90_000, "Running", "", "host/h1"), event(60_000, "StopVm", "asked for", "operator/ada")],
            more: true,
            revision: 9,
        });
        let style = Style { colour: false, now: Timestamp::from_millis(120_000) };
        insta::assert_snapshot!(list(&events, style), @r"
        AGE  EVENT    BY
        30s  Running  host/h1
        60s  StopVm   operator/ada  asked for
        older events are not shown; use a higher --limit
        ");
    }
}
