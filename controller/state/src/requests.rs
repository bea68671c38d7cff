//! Answers to recent requests. A request with the same ID and body gets the same answer and is executed once
//! (invariant: Idempotent requests).
//!
//! Answers are kept for 24 hours of entry time, at most 100,000. `apply` drops them in the order of arrival, so that
//! every member drops the same answer at the same entry. An unknown ID that is not newer than the newest dropped one
//! may be a repetition, and is rejected.

use std::sync::Arc;

use berth_model::{Actor, Millis, RequestId, Timestamp};
use imbl::OrdMap;

use crate::digest::{Digest, DigestTag};
use crate::outcome::{CommandAnswer, Outcome, Rejection};
use crate::record;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AnsweredRequest {
    pub actor: Actor,
    /// Hash of the request's body.
    pub body_hash: [u8; 32],
    pub answer: CommandAnswer,
    /// Entry time of the request.
    pub applied_at: Timestamp,
    /// Number in the order of arrival.
    pub sequence: u64,
}

/// What to do with a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Lookup {
    /// New: execute it, then store the answer with [`IdempotencyCache::insert`].
    New,
    /// Already executed, with this answer.
    AlreadyExecuted(CommandAnswer),
    Rejected(Rejection),
}

/// Answers to recent requests.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct IdempotencyCache {
    pub(crate) by_id: OrdMap<RequestId, Arc<AnsweredRequest>>,
    pub(crate) by_sequence: OrdMap<u64, RequestId>,
    pub(crate) next_sequence: u64,
    pub(crate) horizon: Timestamp,
    pub(crate) digests: AnswerDigests,
}

/// Sums of the digests of all answers. Both are kept, so that raising the cluster version hashes nothing again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct AnswerDigests {
    with_texts: Digest,
    /// A rejection counts only with its variant, so that releases may word it differently.
    without_texts: Digest,
}

impl AnswerDigests {
    /// The sum that is part of the state's digest at this cluster version.
    pub(crate) const fn at_version(&self, cluster_version: u32) -> Digest {
        if cluster_version >= 3 { self.without_texts } else { self.with_texts }
    }

    fn of(id: RequestId, request: &AnsweredRequest) -> Self {
        let with_texts = Digest::of(DigestTag::REQUEST, &[&record::encode_answered_request(id, request)]);
        let Err(rejection) = &request.answer.result else { return Self { with_texts, without_texts: with_texts } };
        let answer = CommandAnswer { revision: request.answer.revision, result: Ok(Outcome::Done) };
        let other_fields = record::encode_answered_request(id, &AnsweredRequest { answer, ..request.clone() });
        let variant = record::rejection_number(rejection).to_le_bytes();
        Self { with_texts, without_texts: Digest::of(DigestTag::REJECTED_REQUEST, &[&other_fields, &variant]) }
    }

    fn add(&mut self, id: RequestId, request: &AnsweredRequest) {
        let term = Self::of(id, request);
        self.with_texts.merge(term.with_texts);
        self.without_texts.merge(term.without_texts);
    }

    fn remove(&mut self, id: RequestId, request: &AnsweredRequest) {
        let term = Self::of(id, request);
        self.with_texts.subtract(term.with_texts);
        self.without_texts.subtract(term.without_texts);
    }
}

impl IdempotencyCache {
    /// How long an answer is kept, in entry time.
    pub const MAX_AGE: Millis = Millis::seconds(24 * 3600);
    /// Maximum number of answers: about 30 MB, or a day with more than one write per second.
    pub const MAX_ANSWERS: usize = 100_000;
    /// How far a client's clock may be ahead. When an ID from further ahead is dropped, it would move the horizon
    /// there, and all other requests would be rejected.
    pub const MAX_CLOCK_AHEAD: Millis = Millis::seconds(600);

    /// Computes the digests from scratch.
    pub(crate) fn recompute_digests(&self) -> AnswerDigests {
        let mut digests = AnswerDigests::default();
        for (id, answered) in &self.by_id {
            digests.add(*id, answered);
        }
        digests
    }

    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// All answers in the order of arrival.
    pub fn iter(&self) -> impl Iterator<Item = (RequestId, &AnsweredRequest)> {
        self.by_sequence.values().filter_map(|id| self.by_id.get(id).map(|answered| (*id, &**answered)))
    }

    /// Decides what to do with a request. `proposed` is the clock of its proposer. `at` is the entry time, which is
    /// never earlier.
    ///
    /// The age of an ID is measured by the clock of the proposer. Entry time may still be ahead after one clock has
    /// jumped into the future, and all requests would be rejected meanwhile. Nothing is executed
    /// twice because of this, since the horizon covers everything that was dropped.
    pub fn look_up(&self, id: RequestId, body: &[u8; 32], actor: &Actor, proposed: Timestamp, at: Timestamp) -> Lookup {
        if let Some(answered) = self.by_id.get(&id) {
            return if answered.body_hash == *body && answered.actor == *actor {
                Lookup::AlreadyExecuted(answered.answer.clone())
            } else {
                Lookup::Rejected(Rejection::RequestReused { id: id.to_string() })
            };
        }
        if id.created_at() <= self.horizon {
            return Lookup::Rejected(Rejection::RequestExpired { id: id.to_string(), horizon: self.horizon });
        }
        if id.created_at() > at.plus(Self::MAX_CLOCK_AHEAD) {
            let ahead_seconds = id.created_at().since(at).0 / 1000;
            return Lookup::Rejected(Rejection::RequestFromFuture { id: id.to_string(), ahead_seconds });
        }
        // Older than any answer that is still kept: its answer may have been dropped before the horizon was stored.
        if proposed.since(id.created_at()) > Self::MAX_AGE {
            let horizon = Timestamp::from_millis(proposed.as_millis() - Self::MAX_AGE.0);
            return Lookup::Rejected(Rejection::RequestExpired { id: id.to_string(), horizon });
        }
        Lookup::New
    }

    pub fn insert(&mut self, id: RequestId, actor: Actor, body: [u8; 32], answer: CommandAnswer, at: Timestamp) {
        self.restore_entry(
            id,
            AnsweredRequest { actor, body_hash: body, answer, applied_at: at, sequence: self.next_sequence },
        );
        self.next_sequence += 1;
    }

    /// Inserts an answer with its original number.
    pub(crate) fn restore_entry(&mut self, id: RequestId, answered: AnsweredRequest) {
        self.digests.add(id, &answered);
        self.by_sequence.insert(answered.sequence, id);
        self.by_id.insert(id, Arc::new(answered));
    }

    /// Requests with IDs up to this time are rejected, because their answers may have been dropped.
    pub const fn horizon(&self) -> Timestamp {
        self.horizon
    }

    /// A horizon in the future would reject every request.
    pub(crate) fn set_back(&mut self, now: Timestamp) {
        if self.horizon >= now {
            self.horizon = now.minus(Self::MAX_CLOCK_AHEAD);
        }
    }

    /// Drops answers that are too old or too many, in the order of arrival. An ID after `newest_id` is from before the time was
    /// set back. It is rejected anyway, and must not move the horizon into the future.
    pub(crate) fn evict(&mut self, now: Timestamp, keep: usize, newest_id: Timestamp) {
        while let Some((sequence, id)) = self.by_sequence.get_min().copied() {
            let too_many = self.by_id.len() > keep;
            let too_old = self.by_id.get(&id).is_none_or(|answered| now.since(answered.applied_at) > Self::MAX_AGE);
            if !too_many && !too_old {
                break;
            }
            self.by_sequence.remove(&sequence);
            if let Some(answered) = self.by_id.remove(&id) {
                self.digests.remove(id, &answered);
            }
            if id.created_at() <= newest_id {
                self.horizon = self.horizon.max(id.created_at());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use berth_model::{ActorRole, Revision};

    fn actor(name: &str) -> Actor {
        Actor { role: ActorRole::Operator, name: name.into() }
    }

    fn answer(revision: u64) -> CommandAnswer {
        CommandAnswer { revision: Revision(revision), result: Ok(Outcome::Done) }
    }

    const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);

    #[test]
    fn repeated_request_gets_first_answer() {
        let mut requests = IdempotencyCache::default();
        let id = RequestId::from_parts(NOW, 1);
        assert_eq!(requests.look_up(id, &[1; 32], &actor("a"), NOW, NOW), Lookup::New);
        requests.insert(id, actor("a"), [1; 32], answer(7), NOW);
        assert_eq!(requests.look_up(id, &[1; 32], &actor("a"), NOW, NOW), Lookup::AlreadyExecuted(answer(7)));
        for (body, actor_name) in [([2; 32], "a"), ([1; 32], "b")] {
            let lookup = requests.look_up(id, &body, &actor(actor_name), NOW, NOW);
            assert!(matches!(lookup, Lookup::Rejected(Rejection::RequestReused { .. })), "{lookup:?}");
        }
    }

    #[test]
    fn rejection_text_leaves_the_digest_at_version_3() {
        let digest = |version, rejection| {
            let mut cluster = crate::testing::World::with_version(version).cluster;
            let answer = CommandAnswer { revision: Revision(7), result: Err(rejection) };
            cluster.idempotency_cache.insert(RequestId::from_parts(NOW, 1), actor("a"), [1; 32], answer, NOW);
            cluster.digest()
        };
        let storage = |reason: &str| Rejection::StorageRefused { reason: reason.into() };
        assert_ne!(digest(2, storage("it is full")), digest(2, storage("it has no space")));
        assert_eq!(digest(3, storage("it is full")), digest(3, storage("it has no space")));
        assert_ne!(
            digest(3, storage("it is full")),
            digest(3, Rejection::TokenRefused { reason: "it is full".into() })
        );
    }

    #[test]
    fn evicted_request_id_is_rejected() {
        let mut requests = IdempotencyCache::default();
        let ids: Vec<_> = (0..5).map(|n| RequestId::from_parts(NOW.plus(Millis(n)), u128::from(n))).collect();
        for id in &ids {
            requests.insert(*id, actor("a"), [0; 32], answer(1), NOW);
        }
        requests.evict(NOW, 2, NOW.plus(IdempotencyCache::MAX_CLOCK_AHEAD));
        for id in &ids[..3] {
            let lookup = requests.look_up(*id, &[0; 32], &actor("a"), NOW, NOW);
            assert!(matches!(lookup, Lookup::Rejected(Rejection::RequestExpired { .. })), "{lookup:?}");
        }
        assert!(matches!(requests.look_up(ids[4], &[0; 32], &actor("a"), NOW, NOW), Lookup::AlreadyExecuted(_)));
    }

    #[test]
    fn answers_are_evicted_after_a_day() {
        let mut requests = IdempotencyCache::default();
        let old = RequestId::from_parts(NOW, 1);
        requests.insert(old, actor("a"), [0; 32], answer(1), NOW);
        let later = NOW.plus(IdempotencyCache::MAX_AGE).plus(Millis(1));
        requests.insert(RequestId::from_parts(later, 2), actor("a"), [0; 32], answer(2), later);
        requests.evict(later, IdempotencyCache::MAX_ANSWERS, later);
        assert_eq!(requests.len(), 1);
        let lookup = requests.look_up(old, &[0; 32], &actor("a"), later, later);
        assert!(matches!(lookup, Lookup::Rejected(Rejection::RequestExpired { .. })));
    }

    #[test]
    fn clock_jump_does_not_reject_later_requests() {
        let mut requests = IdempotencyCache::default();
        let (before, after) = (RequestId::from_parts(NOW, 1), RequestId::from_parts(NOW.plus(Millis(5)), 2));
        requests.insert(before, actor("a"), [0; 32], answer(1), NOW);
        let stepped = NOW.plus(Millis::seconds(3 * 24 * 3600));
        requests.evict(stepped, IdempotencyCache::MAX_ANSWERS, stepped);
        assert_eq!(requests.look_up(after, &[0; 32], &actor("a"), NOW, stepped), Lookup::New);
        let lookup = requests.look_up(before, &[0; 32], &actor("a"), NOW, stepped);
        assert!(matches!(lookup, Lookup::Rejected(Rejection::RequestExpired { .. })), "{lookup:?}");
    }

    #[test]
    fn horizon_does_not_stay_in_the_future() {
        let (wrong_time, id) = (NOW.plus(Millis::seconds(30 * 86_400)), RequestId::from_parts(NOW, 1));
        let mut requests = IdempotencyCache::default();
        for number in 0..2 {
            requests.insert(RequestId::from_parts(wrong_time, number), actor("a"), [0; 32], answer(1), wrong_time);
        }
        requests.evict(wrong_time, 1, wrong_time);
        requests.set_back(NOW);
        requests.evict(NOW, 0, NOW);
        assert_eq!(requests.look_up(id, &[0; 32], &actor("a"), NOW, NOW), Lookup::New);
    }

    #[test]
    fn request_id_from_the_future_is_rejected() {
        let requests = IdempotencyCache::default();
        let id = RequestId::from_parts(NOW.plus(Millis::seconds(3600)), 1);
        let lookup = requests.look_up(id, &[0; 32], &actor("a"), NOW, NOW);
        assert!(matches!(lookup, Lookup::Rejected(Rejection::RequestFromFuture { ahead_seconds: 3600, .. })));
    }
}
