//! The map for objects of which a cluster has many. It counts its visits, so that tests find work that grows with the cluster.

use std::borrow::Borrow;
use std::cell::Cell;
use std::fmt;
use std::ops::{Deref, DerefMut, RangeBounds};

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

thread_local! {
    static VISITS: Cell<u64> = const { Cell::new(0) };
}

/// How many objects this thread has read from tables.
pub fn visits() -> u64 {
    VISITS.get()
}

/// For the slow checks of debug builds.
pub fn uncounted<T>(check: impl FnOnce() -> T) -> T {
    let (before, result) = (visits(), check());
    VISITS.set(before);
    result
}

pub(crate) fn visit<T>(item: T) -> T {
    VISITS.set(VISITS.get() + 1);
    item
}

#[derive(Clone)]
pub struct Table<K, V>(OrdMap<K, V>);

impl<K: Ord, V> Table<K, V> {
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        visit(self.0.get(key))
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.0.iter().map(visit)
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.0.keys().map(visit)
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.0.values().map(visit)
    }

    pub fn range(&self, range: impl RangeBounds<K>) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.0.range(range).map(visit)
    }
}

impl<K: Ord, V: PartialEq> Table<K, V> {
    /// Each key whose value differs, with the earlier and the present one. What the two tables share is not visited.
    pub fn changes_since<'a>(
        &'a self,
        earlier: &'a Self,
    ) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
        earlier.0.diff(&self.0).map(visit).map(|item| match item {
            DiffItem::Add(key, new) => (key, None, Some(new)),
            DiffItem::Update { old: (key, old), new: (_, new) } => (key, Some(old), Some(new)),
            DiffItem::Remove(key, old) => (key, Some(old), None),
        })
    }

    /// The earlier and the present versions of all that has changed.
    pub fn versions_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = &'a V> {
        self.changes_since(earlier).flat_map(|(_, old, new)| old.into_iter().chain(new))
    }

    /// Whether a value was added or removed, or differs in these facts.
    pub fn differs_in<'a, T: PartialEq>(&'a self, earlier: &'a Self, facts: impl Fn(&'a V) -> T) -> bool {
        self.changes_since(earlier).any(|(_, old, new)| old.map(&facts) != new.map(&facts))
    }
}

impl<'a, K: Ord, V> IntoIterator for &'a Table<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Box<dyn Iterator<Item = Self::Item> + 'a>;

    fn into_iter(self) -> Self::IntoIter {
        Box::new(self.iter())
    }
}

impl<K, V> Deref for Table<K, V> {
    type Target = OrdMap<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<K, V> DerefMut for Table<K, V> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Self(OrdMap::new())
    }
}

impl<K: Ord, V: PartialEq> PartialEq for Table<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl<K: Ord + fmt::Debug, V: fmt::Debug> fmt::Debug for Table<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The values of a table that meet a condition, kept up to date by its changes.
pub struct Subset<K, V> {
    seen: Table<K, V>,
    members: Table<K, V>,
}

impl<K: Ord + Clone, V: PartialEq + Clone> Subset<K, V> {
    /// The condition must be the same in each call, and depend only on the value.
    pub fn update(&mut self, table: &Table<K, V>, is_member: impl Fn(&V) -> bool) -> Table<K, V> {
        for (key, _, value) in table.changes_since(&self.seen) {
            match value.filter(|value| is_member(value)) {
                Some(value) => self.members.insert(key.clone(), value.clone()),
                None => self.members.remove(key),
            };
        }
        self.seen = table.clone();
        self.members.clone()
    }
}

impl<K, V> Default for Subset<K, V> {
    fn default() -> Self {
        Self { seen: Table::default(), members: Table::default() }
    }
}

impl<K, V> fmt::Debug for Subset<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subset").field("members", &self.members.len()).finish_non_exhaustive()
    }
}

/// Adds to a sum in an index, or subtracts from it. `change` wraps, so that the order does not matter.
pub(crate) fn update_sum<K: Ord + Clone>(sums: &mut OrdMap<K, u64>, key: K, amount: u64, change: fn(u64, u64) -> u64) {
    match change(sums.get(&key).copied().unwrap_or(0), amount) {
        0 => sums.remove(&key),
        sum => sums.insert(key, sum),
    };
}

/// Removes entries from an index of sets, and adds others. No set stays empty.
pub(crate) fn update_sets<K: Ord + Clone, T: Ord + Clone, I: IntoIterator<Item = (K, T)>>(
    index: &mut OrdMap<K, imbl::OrdSet<T>>,
    before: I,
    after: I,
) {
    for (key, member) in before {
        let mut members = index.remove(&key).unwrap_or_default();
        members.remove(&member);
        index.extend((!members.is_empty()).then_some((key, members)));
    }
    for (key, member) in after {
        index.entry(key).or_default().insert(member);
    }
}
