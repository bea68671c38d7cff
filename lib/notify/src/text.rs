//! A message in words. Hosts and users write parts of it, so each stays on one line.

use std::fmt::Write as _;

use berth_model::problem::{Message, MessageContent, Problem};
use berth_text::terminal::single_line;

pub(crate) fn subject(message: &Message) -> String {
    let (prefix, problems) = match &message.content {
        MessageContent::Test => return "[Berth] test message".into(),
        MessageContent::SignOfLife { open_problems } => {
            return format!("[Berth] alive; open problems: {open_problems}");
        }
        MessageContent::Changes { begun, ended, .. } => match begun.first() {
            Some(worst) => (worst.severity.to_string(), begun),
            None => ("ended".to_owned(), ended),
        },
    };
    let first = problems.first().map_or("", |problem| &problem.title);
    let more = if problems.len() > 1 { format!(", and {} more", problems.len() - 1) } else { String::new() };
    single_line(format!("[Berth] {prefix}: {first}{more}"))
}

pub(crate) fn body(message: &Message) -> String {
    let mut text = format!("Cluster {}, {}\n\n", message.cluster, message.at);
    let MessageContent::Changes { begun, ended, follows_gap } = &message.content else {
        return text + "Messages about problems reach you this way.\n";
    };
    if *follows_gap {
        text +=
            "Earlier messages could not be delivered, and were dropped. The cluster lists the present problems.\n\n";
    }
    for alike in begun.chunk_by(|one, next| one.kind == next.kind && one.runbook == next.runbook) {
        for Problem { severity, title, cause, .. } in alike {
            _ = writeln!(text, "{severity}: {}\n  {}", single_line(title), single_line(cause));
        }
        _ = writeln!(text, "What to do: {}\nSee {}\n", alike[0].remedy, alike[0].runbook);
    }
    for problem in ended {
        _ = writeln!(text, "ended: {}", single_line(&problem.title));
    }
    text
}
