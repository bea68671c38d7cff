//! Keeps each beginning and end of a problem until all receivers have it (invariant: Messages are committed first).

use std::sync::Arc;

use berth_model::problem::{Delivery, Notifications, ProblemEvent};

use crate::settings::{DeliveryResult, SettingsCommand};
use crate::{Change, Cluster, ObjectVersions};

/// About a megabyte. A receiver that is away for good must not fill the state.
const MAX_EVENTS: u64 = 2000;

pub(super) fn update(cluster: &mut Cluster, changes: &mut Vec<Change>, command: &SettingsCommand) {
    let mut log = cluster.notifications.as_deref().cloned().unwrap_or_else(|| Notifications {
        meta: super::settings::new_meta(cluster, Notifications::NAME),
        open: [].into(),
        first_event: 0,
        events: Vec::new(),
        deliveries: [].into(),
    });
    let at = cluster.last_entry_time;
    match command {
        SettingsCommand::PutReceiver { name, .. } => {
            let next_event = log.first_event + log.events.len() as u64;
            log.deliveries.entry(name.clone()).or_insert_with(|| Delivery { next_event, ..Delivery::default() });
        }
        SettingsCommand::DeleteReceiver { name } => drop(log.deliveries.remove(name)),
        SettingsCommand::NoteProblems { message, begun, ended } => {
            let event = |problem, has_ended| ProblemEvent { message: *message, at, problem, has_ended };
            for problem in begun {
                if log
                    .open
                    .insert(problem.key.clone(), problem.clone())
                    .is_none_or(|old| old.severity < problem.severity)
                {
                    log.events.push(event(problem.clone(), false));
                }
            }
            log.events.extend(ended.iter().filter_map(|key| log.open.remove(key)).map(|problem| event(problem, true)));
        }
        SettingsCommand::NoteDelivery { receiver, result } => {
            let Some(delivery) = log.deliveries.get_mut(receiver) else { return };
            match result {
                DeliveryResult::Events { next } => delivery.next_event = delivery.next_event.max(*next),
                DeliveryResult::SignOfLife { at } => delivery.sign_of_life_at = Some(*at),
                DeliveryResult::Failed(reason) => delivery.failure.clone_from(reason),
            }
            if !matches!(result, DeliveryResult::Failed(_)) {
                (delivery.delivered_at, delivery.failure) = (Some(at), String::new());
            }
        }
        SettingsCommand::PutSilence(_)
        | SettingsCommand::DeleteSilence { .. }
        | SettingsCommand::SetSingleSignOn(_)
        | SettingsCommand::SetAuditRetention(_) => return,
    }
    forget_what_nobody_needs(cluster, &mut log);
    if cluster.notifications.as_deref() != Some(&log) {
        let revision = cluster.next_revision();
        log.meta.revision = revision;
        let after = Arc::new(log);
        let before = cluster.notifications.replace(Arc::clone(&after));
        changes.push(Change { revision, object: ObjectVersions::Notifications { before, after: Some(after) } });
    }
}

fn forget_what_nobody_needs(cluster: &Cluster, log: &mut Notifications) {
    let end = log.first_event + log.events.len() as u64;
    let mut needed_from = end;
    for (name, receiver) in cluster.receivers() {
        let next = log.waiting_for(name, receiver).first().map_or(end, |(number, _)| *number);
        needed_from = needed_from.min(next);
        let Some(delivery) = log.deliveries.get_mut(name) else { continue };
        // One that is behind the first event stays there, so that its next message names the gap.
        if delivery.next_event >= log.first_event {
            delivery.next_event = next;
        }
        // No further attempt would end it.
        if next == end && receiver.sign_of_life.is_none() {
            delivery.failure.clear();
        }
    }
    let first = needed_from.max(end.saturating_sub(MAX_EVENTS));
    log.events.drain(..usize::try_from(first - log.first_event).unwrap_or(0));
    log.first_event = first;
    if log.deliveries.is_empty() {
        log.open.clear();
    }
}
