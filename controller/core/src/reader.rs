//! Access to the state for one caller. API handlers get the state only through a [`Reader`], by naming the right that
//! the answer needs (invariant: Reads name a right).

use std::sync::Arc;

use berth_model::access::{Account, Right};
use berth_model::network::{AddressPoolSpec, NetworkObjectKind};
use berth_model::{Actor, Meta, Moment, Name};
use berth_state::network_objects::right_to_change;
use berth_state::{Cluster, Rejection};

use crate::error::Error;
use crate::handle::{Consistency, Control, no_role_error};

/// A view of the state, and the caller who wants to read it.
#[derive(Clone, Debug)]
pub struct Reader {
    actor: Actor,
    view: Arc<Cluster>,
}

impl Control {
    /// A reader for this caller, as current as `consistency` requires.
    pub async fn reader(&self, actor: Actor, consistency: Consistency) -> Result<Reader, Error> {
        Ok(Reader { actor, view: self.view(consistency).await? })
    }
}

impl Reader {
    /// A reader for the state after a change by this caller.
    pub fn of(actor: Actor, view: Arc<Cluster>) -> Self {
        Self { actor, view }
    }

    /// Whether the caller may read the history of this project as it was at that time; see
    /// [`Cluster::may_read_history`].
    pub fn may_read_history(&self, right: Right, project: &Name, then: Moment) -> bool {
        self.view.may_read_history(&self.actor, right, project, then)
    }

    pub fn actor(&self) -> &Actor {
        &self.actor
    }

    /// Whether the caller has this right in a project, or, without one, in the whole cluster.
    pub fn allows(&self, right: Right, project: Option<&Name>) -> bool {
        self.view.is_allowed(&self.actor, right, project)
    }

    /// Whether the caller may know of the image or import with this metadata.
    pub fn may_see_image(&self, meta: &Meta) -> bool {
        self.view.may_see_image(&self.actor, meta)
    }

    /// An address pool without the projects that the caller may not know of; none if it is only for those.
    pub fn visible_address_pool(&self, pool: &AddressPoolSpec) -> Option<AddressPoolSpec> {
        // Whoever changes a pool sends the whole list back.
        let knows = |project: &&Name| {
            self.allows(right_to_change(NetworkObjectKind::AddressPool), None)
                || [Right::ProjectRead, Right::NetworkRead].into_iter().any(|right| self.allows(right, Some(project)))
        };
        let projects: Vec<_> = pool.projects.iter().filter(knows).cloned().collect();
        // An empty list would say that all projects may use it.
        (projects.is_empty() == pool.projects.is_empty()).then(|| AddressPoolSpec { projects, ..pool.clone() })
    }

    /// The caller's account, if there is one.
    pub fn own_account(&self) -> Option<&Arc<Account>> {
        self.view.accounts.get(self.actor.name.as_str())
    }

    /// Whether there are accounts. Without any, every operator certificate has all rights.
    pub fn has_accounts(&self) -> bool {
        !self.view.accounts.is_empty()
    }

    /// The state, if the caller has this right in the project.
    pub fn authorise_in_project(&self, right: Right, project: &Name) -> Result<&Arc<Cluster>, Error> {
        self.view.authorise(&self.actor, right, Some(project))?;
        Ok(&self.view)
    }

    /// The state, if the caller has this right in the whole cluster.
    pub fn authorise_cluster_wide(&self, right: Right) -> Result<&Arc<Cluster>, Error> {
        self.view.authorise(&self.actor, right, None)?;
        Ok(&self.view)
    }

    /// The state, if the caller has any role: for data that everybody may read.
    pub fn authorise_any_role(&self) -> Result<&Arc<Cluster>, Error> {
        if !self.view.has_any_role(&self.actor) {
            return Err(no_role_error(&self.actor));
        }
        Ok(&self.view)
    }

    /// The state for a list of objects: in this project, or in all projects in which the caller has the right.
    pub fn authorise_list(
        &self,
        right: Right,
        project: Option<&Name>,
    ) -> Result<(&Arc<Cluster>, VisibleProjects<'_>), Error> {
        if let Some(project) = project
            && !self.authorise_in_project(right, project)?.projects.contains_key(project)
        {
            return Err(Rejection::ProjectNotFound { name: project.clone() }.into());
        }
        Ok((self.authorise_any_role()?, VisibleProjects { reader: self, right }))
    }
}

/// The projects in which a caller has a right.
#[derive(Clone, Copy, Debug)]
pub struct VisibleProjects<'a> {
    reader: &'a Reader,
    right: Right,
}

impl VisibleProjects<'_> {
    pub fn contains(&self, project: &Name) -> bool {
        self.reader.allows(self.right, Some(project))
    }
}
