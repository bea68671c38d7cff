//! Admission of projects.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::Uid;
use berth_model::project::{Project, Quota, QuotaResource, UnknownQuotaResource};
use berth_state::{Body, Cluster, LabelChanges, Rejection, apply};

use super::fields::{check_label_changes, check_labels, parse_name, truncated};
use super::find::Target;
use crate::error::{Error, ErrorKind};

/// Request to create a project; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CreateProject {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// Maximum amounts by the names of quota resources.
    pub quota: BTreeMap<String, u64>,
}

/// Request to change the quota and the labels of a project; not validated. Unnamed ones stay as they are.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UpdateProject {
    /// Maximum amounts to set, by the names of quota resources.
    pub set_quota: BTreeMap<String, u64>,
    /// Names of quota resources that become unlimited.
    pub remove_quota: Vec<String>,
    pub labels: LabelChanges,
}

impl UpdateProject {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

fn parse_quota_resource(name: &str) -> Result<QuotaResource, Error> {
    name.parse().map_err(|reason: UnknownQuotaResource| {
        let shown = UnknownQuotaResource { name: truncated(&reason.name) };
        Error::invalid("BE-1050", format!("quota: {shown}")).hint("write a quota as vms=10,cpus=64,memory=256GiB")
    })
}

pub fn create_project(view: &Cluster, request: &CreateProject, random: u128) -> Result<Body, Error> {
    let CreateProject { name: name_text, labels, quota } = request;
    let name = parse_name("project name", name_text)?;
    check_labels("labels", labels, 63)?;
    let quota = quota
        .iter()
        .map(|(name_text, bound)| Ok((parse_quota_resource(name_text)?, *bound)))
        .collect::<Result<Quota, Error>>()?;
    if view.projects.contains_key(&name) {
        return Err(Rejection::NameTaken { kind: "project".into(), name: name.to_string() }.into());
    }
    Ok(Body::CreateProject { uid: Uid::from_bits(random), name, labels: labels.clone(), quota })
}

/// Finds a project by name and checks the UID that the client expects.
pub fn find_project<'a>(view: &'a Cluster, target: &Target) -> Result<&'a Arc<Project>, Error> {
    let name = parse_name("project name", &target.name)?;
    let Some(project) = view.projects.get(&name) else { return Err(Rejection::ProjectNotFound { name }.into()) };
    if !target.expected_uid.is_empty() && project.meta.uid.as_str() != target.expected_uid {
        let message = format!("project {name:?} has another uid than requested: found {}", project.meta.uid);
        return Err(Error::new(ErrorKind::Conflict, "BE-2003", message)
            .hint("it was probably deleted and created again; read it, then repeat the request if it still applies"));
    }
    Ok(project)
}

pub fn update_project(view: &Cluster, target: &Target, request: &UpdateProject) -> Result<Body, Error> {
    let UpdateProject { set_quota: set, remove_quota: remove, labels } = request;
    if request.is_empty() {
        return Err(Error::invalid("BE-1012", "the request neither sets nor removes a quota or a label")
            .hint("name a resource in set_quota or remove_quota, or a label in set_labels or remove_labels"));
    }
    check_label_changes("project", &labels.set, &labels.remove)?;
    let mut quota = BTreeMap::new();
    for name in remove {
        quota.insert(parse_quota_resource(name)?, None);
    }
    for (name, bound) in set {
        if quota.insert(parse_quota_resource(name)?, Some(*bound)).is_some() {
            return Err(Error::invalid("BE-1050", format!("quota: {name} is both set and removed"))
                .hint("request only one of the two"));
        }
    }
    let name = find_project(view, target)?.meta.name.clone();
    let body = Body::UpdateProject { name, quota, labels: labels.clone(), expect: target.precondition() };
    // Quotas can change at every cluster version, so the name of the command alone would mislead.
    if let Err(Rejection::NeedsClusterVersion { command, required_version, current_version }) =
        apply::check_required_version(view, &body)
    {
        let command = format!("{command} with labels");
        return Err(Rejection::NeedsClusterVersion { command, required_version, current_version }.into());
    }
    Ok(body)
}

/// Apply checks whether the project is empty.
pub fn delete_project(view: &Cluster, target: &Target) -> Result<Body, Error> {
    Ok(Body::DeleteProject { name: find_project(view, target)?.meta.name.clone(), expect: target.precondition() })
}

#[cfg(test)]
mod tests {
    use berth_state::testing::World;

    use super::*;

    #[test]
    fn unknown_quota_resource_is_rejected() {
        let view = World::new().cluster;
        let bounds = |pairs: &[(&str, u64)]| pairs.iter().map(|(key, bound)| ((*key).to_owned(), *bound)).collect();
        let requested = |quota| CreateProject { name: "shop".into(), quota, ..CreateProject::default() };
        let Ok(Body::CreateProject { quota, .. }) = create_project(&view, &requested(bounds(&[("vms", 3)])), 1) else {
            panic!("a valid request was rejected")
        };
        assert_eq!(quota, Quota::from([(QuotaResource::Vms, 3)]));
        let refused = create_project(&view, &requested(bounds(&[("pods", 3)])), 1).unwrap_err();
        assert_eq!(refused.code, "BE-1050");
        assert!(refused.message.contains("\"pods\" has no quota"), "{refused}");

        let target = Target { name: "default".into(), ..Target::default() };
        let both = UpdateProject {
            set_quota: bounds(&[("vms", 3)]),
            remove_quota: vec!["vms".into()],
            ..UpdateProject::default()
        };
        assert_eq!(update_project(&view, &target, &both).unwrap_err().code, "BE-1050");
        assert_eq!(update_project(&view, &target, &UpdateProject::default()).unwrap_err().code, "BE-1012");
        let gone = Target { name: "shop".into(), ..Target::default() };
        assert_eq!(delete_project(&view, &gone).unwrap_err().code, "BE-2050");
    }

    #[test]
    fn labels_need_valid_keys_and_cluster_version_3() {
        let update = |version, key: &str| {
            let labels = LabelChanges { set: [(key.into(), "ops".into())].into(), remove: Vec::new() };
            let target = Target { name: "default".into(), ..Target::default() };
            update_project(
                &World::with_version(version).cluster,
                &target,
                &UpdateProject { labels, ..UpdateProject::default() },
            )
        };
        assert!(matches!(update(3, "team"), Ok(Body::UpdateProject { labels, .. }) if labels.set.contains_key("team")));
        assert_eq!(update(3, "no key").unwrap_err().code, "BE-1013");
        let error = update(2, "team").unwrap_err();
        assert_eq!(error.code, "BE-5062");
        assert!(error.message.contains("with labels requires cluster version 3"), "{error}");
    }
}
