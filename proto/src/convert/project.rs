//! Conversion of projects to the API.

use berth_model::project::{Project, QuotaResource, Usage};

use crate::v1;

/// Converts a project; without `usage`, the usage is empty.
pub fn project_to_wire(project: &Project, usage: Option<&Usage>) -> v1::Project {
    let Project { meta, quota, default_protection, first_revision: _ } = project;
    let named = |quantity: &QuotaResource| quantity.to_string();
    let counted = |usage: &Usage| {
        QuotaResource::ALL.iter().map(|quantity| (named(quantity), usage.amount_of(*quantity))).collect()
    };
    v1::Project {
        meta: Some(meta.into()),
        quota: quota.iter().map(|(quantity, bound)| (named(quantity), *bound)).collect(),
        usage: usage.map_or_default(counted),
        default_protection: v1::Protection::from(*default_protection).into(),
    }
}
