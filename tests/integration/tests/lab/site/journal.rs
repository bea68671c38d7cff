//! What was done during the night, and which outage it explains.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;

use berth_integration::CommandOutput;
use jiff::{SignedDuration, Timestamp};

use super::guests::Guest;

/// A migration, or a machine that is busy with the boots of other guests, causes shorter ones.
const NEEDS_CAUSE: SignedDuration = SignedDuration::from_secs(30);
/// A guest goes on for a moment after a request to stop.
const AFTERMATH: SignedDuration = SignedDuration::from_secs(15);

struct Cause {
    text: String,
    guests: Vec<String>,
    time: Range<Timestamp>,
}

pub(super) struct Journal {
    began_at: Timestamp,
    causes: RefCell<Vec<Cause>>,
    /// How often each command had each error code, or none.
    results: RefCell<BTreeMap<String, BTreeMap<String, u32>>>,
}

fn length(time: &Range<Timestamp>) -> SignedDuration {
    time.end.duration_since(time.start)
}

impl Journal {
    pub(super) fn new() -> Self {
        Self { began_at: Timestamp::now(), causes: RefCell::default(), results: RefCell::default() }
    }

    fn seconds(&self, time: Timestamp) -> i64 {
        time.duration_since(self.began_at).as_secs()
    }

    fn count(&self, action: String, result: &str) {
        *self.results.borrow_mut().entry(action).or_default().entry(result.into()).or_default() += 1;
    }

    pub(super) fn note_command(&self, line: &str, output: &CommandOutput) {
        let error = output.err.lines().find(|line| line.starts_with("error")).unwrap_or("done");
        println!("{:5} s  berth {line}: {error}", self.seconds(Timestamp::now()));
        let result = if output.exit == Some(0) { "done" } else { output.error_code().unwrap_or("failed") };
        self.count(line.split(' ').take(2).collect::<Vec<_>>().join(" "), result);
    }

    /// Does something that may interrupt these guests.
    pub(super) async fn disturb(&self, text: String, guests: Vec<String>, action: impl Future<Output = ()>) {
        let start = Timestamp::now();
        println!("{:5} s  {text}, at {start}; guests: {guests:?}", self.seconds(start));
        action.await;
        self.causes.borrow_mut().push(Cause { text, guests, time: start..Timestamp::now() + AFTERMATH });
    }

    /// A rollout is running now.
    pub(super) fn note_rollout(&self, guests: &[&str]) {
        let (now, mut causes) = (Timestamp::now(), self.causes.borrow_mut());
        let (text, guests) = ("rollout".to_owned(), guests.iter().map(ToString::to_string).collect());
        match causes.iter_mut().find(|cause| cause.text == text && now < cause.time.end) {
            Some(cause) => cause.time.end = now + AFTERMATH,
            None => causes.push(Cause { text, guests, time: now..now + AFTERMATH }),
        }
    }

    fn causes_of(&self, guest: &str, gap: &Range<Timestamp>) -> Vec<String> {
        let causes = self.causes.borrow();
        let overlapping = causes.iter().filter(|cause| cause.time.start < gap.end && gap.start < cause.time.end);
        let own = overlapping.filter(|cause| cause.guests.iter().any(|name| name == guest));
        own.map(|cause| format!("{} at {} s", cause.text, self.seconds(cause.time.start))).collect()
    }

    /// Prints the longest outage of each guest. Fails if a long one has no cause.
    pub(super) fn report(&self, guests: &[Guest], night: Range<Timestamp>) {
        for (command, results) in &*self.results.borrow() {
            println!("figure: {command}: {results:?}");
        }
        for guest in guests {
            let (name, mut gaps) = (guest.name, guest.gaps());
            gaps.retain(|gap| night.contains(&gap.end));
            let longest = gaps.iter().max_by_key(|gap| length(gap)).unwrap();
            println!(
                "figure: {name}: {} records; longest outage {} s, from {} s on: {}",
                guest.record_count(),
                length(longest).as_secs(),
                self.seconds(longest.start),
                self.causes_of(name, longest).join(", ")
            );
            let unexplained = gaps.iter().find(|gap| length(gap) > NEEDS_CAUSE && self.causes_of(name, gap).is_empty());
            assert_eq!(unexplained, None, "nothing explains this outage of {name}");
        }
    }
}
