//! Searches for a linearization of a history.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::{self, Debug, Display};
use std::hash::Hash;
use std::time::{Duration, Instant};

use crate::history::{Event, Operation, events};
use crate::model::Model;

/// Limits of the search.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Maximum number of calls of [`Model::apply`] per key.
    pub steps: u64,
    /// Maximum time per key.
    pub time: Duration,
}

impl Default for Limits {
    /// Several hundred times what a linearizable history of 20,000 operations needs.
    fn default() -> Self {
        Self { steps: 50_000_000, time: Duration::from_secs(60) }
    }
}

/// The result of a check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CheckResult {
    /// The history is linearizable.
    Linearizable,
    /// The history is not linearizable.
    Violation(Box<Violation>),
    /// The limit was reached, so the result is unknown. This does not count as passed.
    Undecided {
        /// Number of responses that were checked before the limit was reached.
        explained_responses: usize,
        /// Number of calls of [`Model::apply`].
        steps: u64,
    },
}

impl CheckResult {
    /// Whether the history is linearizable.
    pub fn is_linearizable(&self) -> bool {
        *self == Self::Linearizable
    }
}

/// The first response that is not possible in any order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// Index of the operation in the checked history.
    pub operation: usize,
    /// Description of the operation and its response.
    pub description: String,
    /// Descriptions of the possible states before it.
    pub states: Vec<String>,
    /// Descriptions of the concurrent operations.
    pub concurrent_operations: Vec<String>,
    /// Number of responses before it that are possible.
    pub explained_responses: usize,
}

impl Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "after {} consistent responses, nothing explains {}", self.explained_responses, self.description)?;
        writeln!(f, "  possible states before it: {}", self.states.join(" | "))?;
        write!(f, "  concurrent operations: {}", if self.concurrent_operations.is_empty() { "none" } else { "" })?;
        for open in &self.concurrent_operations {
            write!(f, "\n    {open}")?;
        }
        Ok(())
    }
}

/// One possible order of the operations so far.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Linearization<S> {
    state: S,
    /// Operations that have happened but have no response yet, in ascending order.
    applied: Vec<usize>,
    /// Number of operations with unknown outcome that have happened, by class.
    applied_unknown: Vec<u32>,
}

impl<S: Clone> Linearization<S> {
    fn with_applied(&self, state: S, operation: usize) -> Self {
        let mut done = self.applied.clone();
        let at = done.binary_search(&operation).unwrap_or_else(|at| at);
        done.insert(at, operation);
        Self { state, applied: done, applied_unknown: self.applied_unknown.clone() }
    }

    fn with_applied_unknown(&self, state: S, class: usize) -> Self {
        let mut spent = self.applied_unknown.clone();
        if spent.len() <= class {
            spent.resize(class + 1, 0);
        }
        spent[class] += 1;
        Self { state, applied: self.applied.clone(), applied_unknown: spent }
    }

    fn has_applied(&self, operation: usize) -> bool {
        self.applied.binary_search(&operation).is_ok()
    }

    fn applied_unknown(&self, class: usize) -> u32 {
        self.applied_unknown.get(class).copied().unwrap_or_default()
    }
}

/// Whether everything that can follow an order that used `others` can also follow one that used `these`. An operation
/// with unknown outcome need not happen, so an order that used fewer of them is at least as good.
fn dominates(these: &[u32], others: &[u32]) -> bool {
    these.iter().enumerate().all(|(class, spent)| *spent <= others.get(class).copied().unwrap_or_default())
}

/// Equivalent operations with unknown outcome.
struct UnknownOperationClass {
    /// Index of one of them, which represents all.
    example: usize,
    /// Number of calls so far.
    call_count: u32,
}

/// Checks the history of one object.
pub fn check<M: Model>(model: &M, history: &[Operation<M::Input, M::Output>], limits: Limits) -> CheckResult {
    let until = Instant::now() + limits.time;
    let mut search = Search {
        model,
        history,
        open_operations: Vec::new(),
        classes: Vec::new(),
        class_index_by_number: BTreeMap::new(),
        linearizations: vec![Linearization {
            state: model.initial(),
            applied: Vec::new(),
            applied_unknown: Vec::new(),
        }],
        steps: 0,
    };
    let mut explained = 0;
    for event in events(history) {
        match event {
            Event::Called(operation) => search.add_call(operation),
            Event::Answered(operation) => {
                match search.explain_answer(operation, limits.steps, until) {
                    Some(alternatives) if alternatives.is_empty() => {
                        return CheckResult::Violation(Box::new(search.violation(operation, explained)));
                    }
                    Some(alternatives) => search.linearizations = alternatives,
                    None => return CheckResult::Undecided { explained_responses: explained, steps: search.steps },
                }
                search.open_operations.retain(|open| *open != operation);
                explained += 1;
            }
        }
    }
    CheckResult::Linearizable
}

/// Checks each key separately, and returns those that are not linearizable or undecided.
pub fn check_keys<'a, K, M>(
    histories: impl IntoIterator<Item = (K, &'a [Operation<M::Input, M::Output>])>,
    model: &M,
    limits: Limits,
) -> Vec<(K, CheckResult)>
where
    M: Model,
    M::Input: 'a,
    M::Output: 'a,
{
    let results = histories.into_iter().map(|(key, history)| (key, check(model, history, limits)));
    results.filter(|(_, result)| !result.is_linearizable()).collect()
}

struct Search<'a, M: Model> {
    model: &'a M,
    history: &'a [Operation<M::Input, M::Output>],
    /// Operations that were called and will have a response later.
    open_operations: Vec<usize>,
    classes: Vec<UnknownOperationClass>,
    /// Index into `classes` by the class number of the model.
    class_index_by_number: BTreeMap<u64, usize>,
    linearizations: Vec<Linearization<M::State>>,
    steps: u64,
}

impl<M: Model> Search<'_, M> {
    fn add_call(&mut self, operation: usize) {
        let invoked_at = &self.history[operation];
        if invoked_at.answer().is_some() {
            self.open_operations.push(operation);
            let alternatives = std::mem::take(&mut self.linearizations);
            self.linearizations =
                alternatives.into_iter().map(|alternative| self.apply_unchanging_operations(alternative)).collect();
            return;
        }
        let next = self.classes.len();
        let class = match self.model.class(&invoked_at.input) {
            Some(number) => *self.class_index_by_number.entry(number).or_insert(next),
            None => next,
        };
        if class == next {
            self.classes.push(UnknownOperationClass { example: operation, call_count: 0 });
        }
        self.classes[class].call_count += 1;
    }

    /// All orders in which this operation has happened; `None` if the limit is reached.
    fn explain_answer(&mut self, operation: usize, steps: u64, until: Instant) -> Option<Vec<Linearization<M::State>>> {
        let (mut kept, mut lost) = (Frontier::default(), Frontier::default());
        let mut observed = HashSet::new();
        let mut pending = Vec::new();
        for alternative in &self.linearizations {
            if let Ok(at) = alternative.applied.binary_search(&operation) {
                let mut alternative = alternative.clone();
                alternative.applied.remove(at);
                kept.insert(alternative);
            } else {
                pending.push(alternative.clone());
            }
        }
        while let Some(alternative) = pending.pop() {
            if self.steps >= steps || Instant::now() >= until {
                return None;
            }
            if let Some(state) = self.apply_operation(&alternative.state, operation) {
                let mut next = self.apply_unchanging_operations(alternative.with_applied(state, operation));
                next.applied.retain(|done| *done != operation);
                // This operation is complete, so it is excluded from the check.
                let into = if self.has_lost_response(&next, Some(operation)) { &mut lost } else { &mut kept };
                into.insert(next);
            }
            // Try other operations that may have happened before this one and made it possible.
            let others =
                self.open_operations.iter().filter(|other| **other != operation && !alternative.has_applied(**other));
            let others: Vec<usize> = others.copied().collect();
            let by_others = others.into_iter().filter_map(|other| {
                let state = self.apply_operation(&alternative.state, other)?;
                Some(alternative.with_applied(state, other))
            });
            let mut next: Vec<_> = by_others.collect();
            for class in 0..self.classes.len() {
                if alternative.applied_unknown(class) < self.classes[class].call_count
                    && let Some(state) = self.apply_operation(&alternative.state, self.classes[class].example)
                    && state != alternative.state
                {
                    next.push(alternative.with_applied_unknown(state, class));
                }
            }
            for alternative in next {
                let alternative = self.apply_unchanging_operations(alternative);
                if !self.has_lost_response(&alternative, None) && observed.insert(alternative.clone()) {
                    pending.push(alternative);
                }
            }
        }
        // If every order makes some later response impossible, keep them anyway: the violation is found and reported at
        // that response.
        let alternatives = if kept.unknown_counts_by_state.is_empty() {
            lost.into_linearizations()
        } else {
            kept.into_linearizations()
        };
        self.drop_ineffective_classes(&alternatives);
        Some(alternatives)
    }

    fn apply_operation(&mut self, state: &M::State, operation: usize) -> Option<M::State> {
        self.steps += 1;
        let operation = &self.history[operation];
        self.model.apply(state, &operation.input, operation.answer().map(|(_, output)| output))
    }

    /// Completes all open operations that are possible and do not change the state, because there is no better moment
    /// for them. Operations with unknown outcome that can no longer have an effect are not counted as used.
    fn apply_unchanging_operations(&mut self, mut alternative: Linearization<M::State>) -> Linearization<M::State> {
        for at in 0..self.open_operations.len() {
            let open = self.open_operations[at];
            if !alternative.has_applied(open)
                && self.apply_operation(&alternative.state, open).is_some_and(|state| state == alternative.state)
            {
                alternative = alternative.with_applied(alternative.state.clone(), open);
            }
        }
        for class in 0..alternative.applied_unknown.len() {
            if self.is_lost(&alternative.state, self.classes[class].example) {
                alternative.applied_unknown[class] = 0;
            }
        }
        alternative
    }

    fn is_lost(&self, state: &M::State, operation: usize) -> bool {
        let operation = &self.history[operation];
        self.model.is_lost(state, &operation.input, operation.answer().map(|(_, output)| output))
    }

    /// Whether the response of some other open operation has become impossible.
    fn has_lost_response(&self, alternative: &Linearization<M::State>, but: Option<usize>) -> bool {
        self.open_operations.iter().any(|open| {
            Some(*open) != but && !alternative.has_applied(*open) && self.is_lost(&alternative.state, *open)
        })
    }

    /// Drops operations with unknown outcome that can have no effect in any order.
    fn drop_ineffective_classes(&mut self, alternatives: &[Linearization<M::State>]) {
        for class in 0..self.classes.len() {
            let (example, call_count) = (self.classes[class].example, self.classes[class].call_count);
            if call_count > 0 && alternatives.iter().all(|alternative| self.is_lost(&alternative.state, example)) {
                self.classes[class].call_count = 0;
            }
        }
    }

    fn violation(&self, operation: usize, explained: usize) -> Violation {
        // If the response of an open operation has become impossible, that operation is the violation, not the current
        // one.
        let is_lost = |at: usize| {
            self.linearizations
                .iter()
                .all(|alternative| !alternative.has_applied(at) && self.is_lost(&alternative.state, at))
        };
        let operation = self.open_operations.iter().copied().find(|open| is_lost(*open)).unwrap_or(operation);
        let shown = |at: usize| {
            let operation = &self.history[at];
            let answer = operation.answer().map_or_else(
                || "with unknown outcome".to_owned(),
                |(moment, output)| format!("answered at {} ms with {output:?}", moment / 1_000_000),
            );
            let Operation { client, invoked_at, input, .. } = operation;
            format!("{input:?} of client {client}, called at {} ms, {answer}", invoked_at / 1_000_000)
        };
        let states: HashSet<_> =
            self.linearizations.iter().map(|alternative| format!("{:?}", alternative.state)).collect();
        let mut states: Vec<_> = states.into_iter().take(MAX_LISTED).collect();
        states.sort();
        let open = self.open_operations.iter().filter(|open| **open != operation).take(MAX_LISTED);
        let unknown = self.classes.iter().filter(|class| class.call_count > 0).take(MAX_LISTED);
        Violation {
            operation,
            description: shown(operation),
            states,
            concurrent_operations: open
                .map(|open| shown(*open))
                .chain(unknown.map(|class| format!("{} operations like {}", class.call_count, shown(class.example))))
                .collect(),
            explained_responses: explained,
        }
    }
}

/// Maximum number of states and operations in a report.
const MAX_LISTED: usize = 12;

/// A set of orders without those that another one makes redundant.
struct Frontier<S> {
    unknown_counts_by_state: HashMap<(S, Vec<usize>), Vec<Vec<u32>>>,
}

impl<S> Default for Frontier<S> {
    fn default() -> Self {
        Self { unknown_counts_by_state: HashMap::new() }
    }
}

impl<S: Clone + Eq + Hash> Frontier<S> {
    fn insert(&mut self, alternative: Linearization<S>) {
        let best =
            self.unknown_counts_by_state.entry((alternative.state.clone(), alternative.applied.clone())).or_default();
        if best.iter().any(|candidate| dominates(candidate, &alternative.applied_unknown)) {
            return;
        }
        best.retain(|candidate| !dominates(&alternative.applied_unknown, candidate));
        best.push(alternative.applied_unknown);
    }

    fn into_linearizations(self) -> Vec<Linearization<S>> {
        let place = |((state, done), best): ((S, Vec<usize>), Vec<Vec<u32>>)| {
            best.into_iter().map(move |spent| Linearization {
                state: state.clone(),
                applied: done.clone(),
                applied_unknown: spent,
            })
        };
        self.unknown_counts_by_state.into_iter().flat_map(place).collect()
    }
}
