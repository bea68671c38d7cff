//! Finds the selectors that may match a VM without checking all of them.
//!
//! Most selectors require a label to have one of some values. Each selector is stored under its first such condition.
//! A VM is then compared only with selectors under its own labels, and with the few that have no such condition.

use std::collections::{BTreeMap, HashMap};

use berth_model::Name;
use berth_model::placement::{Operator, Selector};

#[derive(Clone, Debug, Default)]
struct ProjectSelectors {
    by_label: HashMap<String, HashMap<String, Vec<usize>>>,
    without_required_label: Vec<usize>,
}

/// Numbers of selectors, by the labels that the selectors require.
#[derive(Clone, Debug, Default)]
pub(crate) struct SelectorIndex {
    projects: HashMap<Name, ProjectSelectors>,
}

impl SelectorIndex {
    pub(crate) fn insert(&mut self, number: usize, project: &Name, selector: &Selector) {
        let project_entries = self.projects.entry(project.clone()).or_default();
        let equal = selector
            .0
            .iter()
            .find(|requirement| requirement.operator == Operator::In && !requirement.values.is_empty());
        let Some(requirement) = equal else { return project_entries.without_required_label.push(number) };
        let by_value = project_entries.by_label.entry(requirement.key.clone()).or_default();
        for value in &requirement.values {
            by_value.entry(value.clone()).or_default().push(number);
        }
    }

    /// The numbers of all selectors that might match a VM with these labels, each once, in no particular order.
    pub(crate) fn candidates<'a>(
        &'a self,
        project: &Name,
        labels: &'a BTreeMap<String, String>,
    ) -> impl Iterator<Item = usize> + 'a {
        let project_entries = self.projects.get(project);
        let of_labels = project_entries.into_iter().flat_map(move |project_entries| {
            labels.iter().filter_map(|(key, value)| project_entries.by_label.get(key)?.get(value)).flatten().copied()
        });
        of_labels.chain(
            project_entries
                .into_iter()
                .flat_map(|project_entries| project_entries.without_required_label.iter().copied()),
        )
    }
}
