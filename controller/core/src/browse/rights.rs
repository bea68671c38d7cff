//! All rights of a caller, so that a client offers only what will be permitted.

use berth_model::access::{Right, Scope};
use berth_model::{Actor, Name};
use berth_state::Cluster;

use crate::error::Error;
use crate::reader::Reader;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Rights {
    /// In the whole cluster, and so in every project.
    pub everywhere: Vec<Right>,
    /// Further rights, by project.
    pub projects: Vec<(Name, Vec<Right>)>,
}

impl Rights {
    pub(super) fn of(view: &Cluster, actor: &Actor) -> Self {
        let known = Right::ALL.iter().copied().filter(|right| view.knows_right(*right));
        let (everywhere, mut others): (Vec<_>, Vec<_>) = known.partition(|right| view.is_allowed(actor, *right, None));
        others.retain(|right| right.scope() == Scope::Project);
        let projects = view.projects.keys().filter_map(|project| {
            let rights = others.iter().copied().filter(|right| view.is_allowed(actor, *right, Some(project)));
            Some((project.clone(), rights.collect::<Vec<_>>())).filter(|(_, rights)| !rights.is_empty())
        });
        Self { projects: projects.collect(), everywhere }
    }
}

impl Reader {
    /// Fails for a caller without any role.
    pub fn rights(&self) -> Result<Rights, Error> {
        Ok(Rights::of(self.authorise_any_role()?, self.actor()))
    }
}
