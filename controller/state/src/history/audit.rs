//! The audit log: what accounts have changed, from before the beginning of the history (decision 50).
//!
//! It takes the records of operators that the history drops, without the earlier versions of their objects. So the two never
//! have the same revision, and no work of the cluster itself displaces anything here.

use berth_model::settings::Settings;
use berth_model::{ActorRole, Millis, Timestamp};

use super::{Block, ChangeRecord, History, ReverseDiff};
use crate::Cluster;

/// Before compression: about three million records.
const MAX_AUDIT_BYTES: u64 = 384 << 20;

impl ChangeRecord {
    /// Service accounts do not count: the controllers of one guest cluster write more than all people.
    pub fn is_by_account(&self) -> bool {
        self.actor.role == ActorRole::Operator && self.actor.as_service_account().is_none()
    }
}

impl Cluster {
    pub fn audit_retention(&self) -> Millis {
        self.settings
            .as_ref()
            .and_then(|settings| settings.audit_retention)
            .unwrap_or(Settings::DEFAULT_AUDIT_RETENTION)
    }

    /// At 100, it drops records before their time.
    pub fn audit_used_percent(&self) -> u32 {
        self.audit.uncompressed_bytes.saturating_mul(100).div_ceil(MAX_AUDIT_BYTES).try_into().unwrap_or(u32::MAX)
    }

    /// The time of the oldest change that the audit log has, or else the history.
    pub fn audit_begins_at(&self) -> Option<Timestamp> {
        [&self.audit, &self.history].into_iter().find_map(History::first_record).map(|record| record.changed_at)
    }

    /// A block that cannot be read adds nothing. The digest then differs from that of the other members.
    pub(crate) fn move_to_audit(&mut self, block: &Block) {
        if !self.checks_time() {
            return;
        }
        for mut record in block.unpack().into_iter().flatten().filter(ChangeRecord::is_by_account) {
            record.reverse_diff = record.reverse_diff.map(|diff| ReverseDiff { replaced_bytes: Vec::new(), ..diff });
            if self.audit.append(&record) {
                self.audit.evict_blocks(u64::MAX, MAX_AUDIT_BYTES);
            }
        }
    }

    /// Invariant: A wrong clock deletes nothing.
    pub(crate) fn expire_audit(&mut self) {
        let (now, retention) = (self.certain_time(), self.audit_retention());
        let is_old = |record: &ChangeRecord| now.since(record.changed_at) > retention;
        let has_expired = |block: &Block| block.unpack().is_ok_and(|records| records.iter().all(is_old));
        while self.audit.blocks.front().is_some_and(|block| has_expired(block)) {
            self.audit.drop_oldest_block();
        }
    }
}

impl History {
    fn first_record(&self) -> Option<ChangeRecord> {
        let records = match self.blocks.front() {
            Some(block) => block.unpack(),
            None => crate::record::decode_history(&self.unsealed_records.front()?.1),
        };
        records.ok()?.into_iter().next()
    }
}

#[cfg(test)]
mod tests;
