//! Tests with known histories, and with random ones whose results are compared with a brute-force search.

use berth_rng::Rng;
use proptest::prelude::*;

use super::*;
use crate::search::{CheckResult, Limits, check};

fn answered(invoked_at: Timestamp, at: Timestamp, input: Input, output: Output) -> RegisterOperation {
    Operation { client: 0, invoked_at, input, outcome: Outcome::Answered { at, output } }
}

fn unknown(invoked_at: Timestamp, input: Input) -> RegisterOperation {
    Operation { client: 0, invoked_at, input, outcome: Outcome::Unknown }
}

fn write(invoked_at: Timestamp, at: Timestamp, value: Value, version: Version) -> RegisterOperation {
    answered(invoked_at, at, Input::Write(value), Output::Changed { version })
}

fn read(invoked_at: Timestamp, at: Timestamp, value: Value, version: Version) -> RegisterOperation {
    answered(invoked_at, at, Input::Read, Output::Seen { value, version })
}

fn swap(
    invoked_at: Timestamp,
    at: Timestamp,
    expected: Version,
    value: Value,
    version: Option<Version>,
) -> RegisterOperation {
    let output = version.map_or(Output::Refused, |version| Output::Changed { version });
    answered(invoked_at, at, Input::Swap { expected, value }, output)
}

fn check_history(history: &[RegisterOperation]) -> CheckResult {
    check(&Register, &resolve_unknown_outcomes(history), Limits::default())
}

fn is_linearizable(history: &[RegisterOperation]) -> bool {
    match check_history(history) {
        CheckResult::Linearizable => true,
        CheckResult::Violation(_) => false,
        undecided @ CheckResult::Undecided { .. } => panic!("{undecided:?}"),
    }
}

#[test]
fn sequential_history_is_linearizable() {
    assert!(is_linearizable(&[]));
    assert!(is_linearizable(&[read(0, 1, 0, 0), write(2, 3, 7, 10), read(4, 5, 7, 10), swap(6, 7, 10, 8, Some(12))]));
}

#[test]
fn concurrent_read_may_see_old_or_new_value() {
    for observed in [read(2, 3, 0, 0), read(2, 3, 7, 10)] {
        assert!(is_linearizable(&[write(0, 10, 7, 10), observed]));
    }
}

#[test]
fn concurrent_reads_do_not_go_back() {
    assert!(is_linearizable(&[write(0, 10, 7, 10), read(1, 2, 0, 0), read(3, 4, 7, 10)]));
    assert!(!is_linearizable(&[write(0, 10, 7, 10), read(1, 2, 7, 10), read(3, 4, 0, 0)]));
}

#[test]
fn stale_read_is_reported() {
    let history = [write(0, 1, 7, 10), write(2, 3, 8, 11), read(4, 5, 7, 10), read(6, 7, 8, 11)];
    let CheckResult::Violation(found) = check_history(&history) else { panic!("a stale read was not detected") };
    assert_eq!((found.operation, found.explained_responses), (2, 2));
    assert!(found.to_string().contains("Seen { value: 7, version: 10 }"), "{found}");
}

#[test]
fn lost_write_is_detected() {
    assert!(!is_linearizable(&[write(0, 1, 7, 10), read(2, 3, 0, 0)]));
    // Also if only the order of the versions reveals it.
    assert!(!is_linearizable(&[write(0, 1, 7, 10), write(2, 3, 8, 10)]));
    assert!(!is_linearizable(&[write(0, 1, 7, 11), write(2, 3, 8, 10)]));
}

#[test]
fn only_one_swap_succeeds_per_version() {
    let swaps = |second| [write(0, 1, 7, 10), swap(2, 9, 10, 8, Some(11)), swap(2, 9, 10, 9, second)];
    assert!(is_linearizable(&swaps(None)));
    assert!(!is_linearizable(&swaps(Some(12))));
}

#[test]
fn swap_is_rejected_only_at_another_version() {
    assert!(!is_linearizable(&[write(0, 1, 7, 10), swap(2, 3, 10, 8, None)]));
    assert!(is_linearizable(&[write(0, 1, 7, 10), write(2, 9, 8, 11), swap(2, 9, 10, 9, None)]));
    // A write with unknown outcome makes it possible.
    assert!(is_linearizable(&[write(0, 1, 7, 10), unknown(2, Input::Write(8)), swap(3, 4, 10, 9, None)]));
    // But not if the same version is read again afterwards.
    let again = [unknown(2, Input::Write(8)), swap(3, 4, 10, 9, None), read(5, 6, 7, 10)];
    assert!(!is_linearizable(&[&[write(0, 1, 7, 10)][..], &again].concat()));
}

#[test]
fn unknown_write_may_take_effect_late_or_never() {
    let lost = unknown(0, Input::Write(7));
    assert!(is_linearizable(&[lost.clone(), read(10, 11, 0, 0)]));
    assert!(is_linearizable(&[lost.clone(), read(10, 11, 0, 0), read(12, 13, 7, 10)]));
    assert!(
        !is_linearizable(&[lost.clone(), read(10, 11, 7, 10), read(12, 13, 0, 0)]),
        "a visible write does not disappear"
    );
    assert!(is_linearizable(&[lost.clone(), write(1, 2, 8, 5), read(10, 11, 8, 5), read(12, 13, 7, 10)]));
    assert!(
        !is_linearizable(&[lost, write(1, 2, 8, 15), read(10, 11, 8, 15), read(12, 13, 7, 10)]),
        "its version is older"
    );
}

#[test]
fn write_is_not_visible_before_its_call() {
    assert!(!is_linearizable(&[read(0, 1, 7, 10), write(2, 3, 7, 10)]));
    assert!(!is_linearizable(&[read(0, 1, 7, 10), unknown(2, Input::Write(7))]));
}

#[test]
fn unknown_swap_happens_at_its_version_or_never() {
    let lost = unknown(2, Input::Swap { expected: 10, value: 8 });
    assert!(is_linearizable(&[write(0, 1, 7, 10), lost.clone(), read(3, 4, 7, 10), read(5, 6, 8, 11)]));
    assert!(!is_linearizable(&[write(0, 1, 7, 10), write(1, 2, 9, 11), lost.clone(), read(3, 4, 8, 12)]));
    assert!(is_linearizable(&[write(0, 1, 7, 10), lost.clone(), swap(3, 4, 10, 9, None)]));
    assert!(!is_linearizable(&[write(0, 1, 7, 10), lost, swap(3, 4, 10, 9, None), read(5, 6, 7, 10)]));
}

#[test]
fn many_unknown_operations_stay_decidable() {
    let mut history = vec![write(0, 1, 1, 1)];
    for turn in 1..=400 {
        let at = turn * 10;
        history.push(unknown(at, Input::Write(10_000 + turn)));
        history.push(unknown(at + 1, Input::Swap { expected: turn, value: 20_000 + turn }));
        history.push(swap(at + 2, at + 3, turn, 30_000 + turn, None));
        history.push(write(at + 4, at + 6, turn + 1, turn + 1));
        history.push(read(at + 5, at + 7, turn + 1, turn + 1));
    }
    assert!(is_linearizable(&history));
    // A violation at the end is found as well.
    history.push(read(10_000, 10_001, 1, 1));
    assert!(!is_linearizable(&history));
}

#[test]
fn search_at_its_limit_is_undecided() {
    let history: Vec<_> = (1..50).map(|turn| write(turn * 10, turn * 10 + 1, turn, turn)).collect();
    let limits = Limits { steps: 10, ..Limits::default() };
    assert!(matches!(check(&Register, &history, limits), CheckResult::Undecided { explained_responses: 1..49, .. }));
}

/// Brute-force search: tries every order.
fn has_valid_order(history: &[RegisterOperation], state: RegisterState, done: &mut Vec<usize>) -> bool {
    let left = |at: &usize| !done.contains(at);
    let answers: Vec<Timestamp> =
        (0..history.len()).filter(left).filter_map(|at| Some(history[at].answer()?.0)).collect();
    let Some(first) = answers.iter().min() else { return true };
    let next: Vec<usize> = (0..history.len()).filter(left).filter(|at| history[*at].invoked_at <= *first).collect();
    next.into_iter().any(|at| {
        let output = history[at].answer().map(|(_, output)| output);
        Register.apply(&state, &history[at].input, output).is_some_and(|state| {
            done.push(at);
            let holds = has_valid_order(history, state, done);
            done.pop();
            holds
        })
    })
}

fn has_any_valid_order(history: &[RegisterOperation]) -> bool {
    has_valid_order(history, Register.initial(), &mut Vec::new())
}

/// Short random histories whose responses often contradict each other.
fn random_histories() -> impl Strategy<Value = Vec<RegisterOperation>> {
    let kind = prop_oneof![
        3 => (0..4_u64, 0..4_u64).prop_map(|(value, version)| (Input::Read, Some(Output::Seen { value, version }))),
        3 => (0..4_u64).prop_map(|version| (Input::Write(0), Some(Output::Changed { version }))),
        2 => (0..4_u64, 0..5_u64).prop_map(|(expected, version)| {
            let output = if version == 4 { Output::Refused } else { Output::Changed { version } };
            (Input::Swap { expected, value: 0 }, Some(output))
        }),
        1 => Just((Input::Write(0), None)),
        1 => (0..4_u64).prop_map(|expected| (Input::Swap { expected, value: 0 }, None)),
    ];
    prop::collection::vec((kind, 0..8_u64, 0..8_u64), 1..7).prop_map(|all| {
        let mut next = 0;
        let operation = |((mut input, output), invoked_at, elapsed): ((Input, Option<Output>), u64, u64)| {
            // The n-th write writes n, so that no value is written twice.
            if let Input::Write(value) | Input::Swap { value, .. } = &mut input {
                next += 1;
                *value = next;
            }
            match output {
                Some(output) => answered(invoked_at, invoked_at + elapsed, input, output),
                None => unknown(invoked_at, input),
            }
        };
        all.into_iter().map(operation).collect()
    })
}

/// Histories of a real register. Clients call slightly before an operation takes effect and receive the response
/// slightly after; some receive none.
fn valid_histories(longest: usize) -> impl Strategy<Value = Vec<RegisterOperation>> {
    let step = (0..10_u8, any::<prop::sample::Index>(), 0..25_u64, 0..25_u64, prop::bool::weighted(0.1), any::<bool>());
    prop::collection::vec(step, 1..longest).prop_map(|steps| {
        let mut state = (0, 0);
        let mut versions = vec![0];
        let mut history = Vec::new();
        for (turn, (kind, index, early, late, is_unanswered, was_applied)) in (1..).zip(steps) {
            let moment = 100 + turn * 10;
            let (value, version) = (turn, turn * 3);
            let input = match kind {
                0..5 => Input::Read,
                5..8 => Input::Write(value),
                // Usually the newest version, so that some swaps succeed.
                _ => Input::Swap { expected: versions[versions.len() - 1 - index.index(versions.len().min(2))], value },
            };
            let takes_effect = !is_unanswered || was_applied;
            let output = match input {
                Input::Read => Output::Seen { value: state.0, version: state.1 },
                Input::Swap { expected, .. } if expected != state.1 => Output::Refused,
                Input::Write(_) | Input::Swap { .. } => {
                    if takes_effect {
                        state = (value, version);
                        versions.push(version);
                    }
                    Output::Changed { version }
                }
            };
            history.push(if is_unanswered {
                unknown(moment - early, input)
            } else {
                answered(moment - early, moment + late, input, output)
            });
        }
        history
    })
}

/// Changes a read so that it returns a value that was certainly overwritten before the read was called.
fn with_a_stale_read(
    mut history: Vec<RegisterOperation>,
    index: prop::sample::Index,
) -> Option<Vec<RegisterOperation>> {
    let changes: Vec<_> = history
        .iter()
        .filter_map(|operation| match (operation.input, operation.answer()?) {
            (Input::Write(value) | Input::Swap { value, .. }, (at, Output::Changed { version })) => {
                Some((at, value, *version))
            }
            _ => None,
        })
        .collect();
    let stale: Vec<_> = history
        .iter()
        .enumerate()
        .filter(|(_, operation)| operation.input == Input::Read && operation.answer().is_some())
        .filter_map(|(at, operation)| {
            let (_, _, newest) =
                changes.iter().filter(|(done, ..)| *done < operation.invoked_at).max_by_key(|(.., v)| *v)?;
            let (_, value, version) =
                changes.iter().filter(|(.., version)| version < newest).max_by_key(|(.., v)| *v)?;
            Some((at, *value, *version))
        })
        .collect();
    let (at, value, version) = *stale.get(index.index(stale.len().max(1)))?;
    let Outcome::Answered { output, .. } = &mut history[at].outcome else { return None };
    *output = Output::Seen { value, version };
    Some(history)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, ..ProptestConfig::default() })]

    #[test]
    fn search_matches_brute_force(history in random_histories()) {
        let history = resolve_unknown_outcomes(&history);
        let result = check(&Register, &history, Limits::default());
        prop_assert_eq!(result.is_linearizable(), has_any_valid_order(&history), "{:?}", result);
    }

    #[test]
    fn search_matches_brute_force_on_realistic_histories(
        history in valid_histories(9),
        index in any::<prop::sample::Index>(),
    ) {
        let history = with_a_stale_read(history.clone(), index).unwrap_or(history);
        let history = resolve_unknown_outcomes(&history);
        let result = check(&Register, &history, Limits::default());
        prop_assert_eq!(result.is_linearizable(), has_any_valid_order(&history), "{:?}", result);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn real_history_passes_and_stale_read_is_detected(
        history in valid_histories(200),
        index in any::<prop::sample::Index>(),
    ) {
        prop_assert_eq!(check_history(&history), CheckResult::Linearizable);
        if let Some(stale) = with_a_stale_read(history, index) {
            prop_assert!(matches!(check_history(&stale), CheckResult::Violation(_)));
        }
    }
}

/// A history of many concurrent operations on one key, some without a response.
fn concurrent_history(operations: u64, seed: u64) -> Vec<RegisterOperation> {
    let mut rng = Rng::new(seed);
    let mut state = (0, 0);
    let mut history = Vec::new();
    for turn in 1..=operations {
        let moment = 1000 + turn * 10;
        let (invoked_at, at) = (moment - rng.within(0..80), moment + rng.within(0..80));
        let kind = rng.within(0..10);
        let gave_up = rng.within(0..50) == 0;
        let input = match kind {
            0..5 => Input::Read,
            5..8 => Input::Write(turn),
            _ => Input::Swap { expected: if rng.within(0..2) == 0 { state.1 } else { turn / 2 }, value: turn },
        };
        let output = match input {
            Input::Read => Output::Seen { value: state.0, version: state.1 },
            Input::Swap { expected, .. } if expected != state.1 => Output::Refused,
            Input::Write(_) | Input::Swap { .. } => {
                if !gave_up || rng.within(0..2) == 0 {
                    state = (turn, turn);
                }
                Output::Changed { version: turn }
            }
        };
        history.push(if gave_up { unknown(invoked_at, input) } else { answered(invoked_at, at, input, output) });
    }
    history
}

#[test]
fn large_history_with_many_keys_is_decided() {
    let histories: Vec<_> = (0..20).map(|key| resolve_unknown_outcomes(&concurrent_history(2000, key))).collect();
    let keys = || histories.iter().enumerate().map(|(key, history)| (key, &history[..]));
    assert_eq!(crate::check_keys(keys(), &Register, Limits::default()), []);

    // One stale read in one of the histories.
    let mut histories = histories.clone();
    let stale = histories[13].iter().rposition(|operation| operation.input == Input::Read).unwrap();
    let Outcome::Answered { output, .. } = &mut histories[13][stale].outcome else { panic!("reads are answered") };
    *output = Output::Seen { value: 1, version: 1 };
    let keys = histories.iter().enumerate().map(|(key, history)| (key, &history[..]));
    let found = crate::check_keys(keys, &Register, Limits::default());
    assert!(
        matches!(&found[..], [(13, CheckResult::Violation(violation))] if violation.operation == stale),
        "{found:?}"
    );
}
