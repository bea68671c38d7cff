//! The files in a backup, and plans to restore many VMs, as text.

use berth_text::terminal::single_line;
use berth_view::restore::{ListingView, RestorePlanView};

use super::table::{Cell, Table};
use super::{Style, counted, data_size, text_or_dash};
use crate::duration::format_estimate;

pub(crate) fn listing(listing: &ListingView, style: Style) -> String {
    let mut table = Table::new(["NAME", "KIND", "SIZE", "MODIFIED", "DETAIL"]);
    for file in &listing.items {
        table.add_row([
            Cell::plain(single_line(&file.name)),
            Cell::plain(&file.kind),
            Cell::plain(if file.kind.starts_with("file") { data_size(file.size_bytes) } else { "-".into() }),
            Cell::plain(file.modified_at.as_deref().unwrap_or("-")),
            Cell::plain(single_line(text_or_dash(&file.detail))),
        ]);
    }
    table.render(style.colour)
}

pub(crate) fn plan(plan: &RestorePlanView, style: Style) -> String {
    if plan.items.is_empty() {
        return "no selected VM is missing and has a good backup\n".into();
    }
    let time = |millis| if millis == 0 { "unknown".into() } else { format_estimate(millis) };
    let mut table = Table::new(["ORDER", "PROJECT", "VM", "BACKUP", "MADE", "DATA", "TIME", "HOST", "OBSTACLE"]);
    for planned in &plan.items {
        table.add_row([
            Cell::plain(planned.start_order.map_or_else(|| "-".into(), |rank| rank.to_string())),
            Cell::plain(&planned.project),
            Cell::plain(&planned.vm),
            Cell::plain(&planned.backup),
            Cell::plain(&planned.backed_up_at),
            Cell::plain(data_size(planned.data_bytes)),
            Cell::plain(time(planned.duration_ms)),
            Cell::plain(text_or_dash(&planned.host)),
            Cell::plain(single_line(text_or_dash(&planned.obstacle))),
        ]);
    }
    let fitting = plan.items.iter().filter(|planned| planned.obstacle.is_empty()).count();
    let (all, data, time) = (counted(plan.items.len(), "VM"), data_size(plan.data_bytes), time(plan.duration_ms));
    format!(
        "{}\n{fitting} of {all} can be restored; data: {data}; time to read it: {time}\n",
        table.render(style.colour)
    )
}
