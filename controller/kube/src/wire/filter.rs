//! The label and field selectors of a list or watch.
//!
//! Selectors work on the [`Attributes`] of an object, not on its JSON. The journal keeps those for each event, so many
//! watches with different selectors share one encoded object.

use std::collections::BTreeMap;

use berth_model::placement::Selector;
use serde_json::Value;

use super::request::{Call, Target};
use crate::json::{Json as _, shortened};
use crate::resource::Resource;
use crate::status::{Result, Status};

const NAME: &str = "metadata.name";
const COMMON_FIELDS: [&str; 2] = [NAME, "metadata.namespace"];

#[derive(Debug, Default)]
pub(crate) struct Filter {
    pub(crate) labels: Selector,
    /// The field, whether it must be equal, and the value.
    fields: Vec<(&'static str, bool, String)>,
}

/// What selectors can see of an object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Attributes {
    labels: BTreeMap<String, String>,
    fields: Vec<(&'static str, String)>,
}

fn fields_of(resource: Resource) -> impl Iterator<Item = &'static str> {
    COMMON_FIELDS.iter().chain(resource.selectable_fields()).copied()
}

impl Attributes {
    pub(crate) fn of(resource: Resource, object: &Value) -> Self {
        let value =
            |field: &'static str| (field, field.split('.').fold(object, |value, name| &value[name]).text().to_owned());
        Self { labels: object["metadata"]["labels"].text_map(), fields: fields_of(resource).map(value).collect() }
    }
}

impl Filter {
    pub(crate) fn parse(call: &Call, target: &Target) -> Result<Self> {
        let labels = call.parameter("labelSelector").parse();
        let labels = labels.map_err(|error| Status::bad_request(format!("invalid labelSelector: {error}")))?;
        let mut fields = Vec::new();
        for term in call.parameter("fieldSelector").split(',').filter(|term| !term.is_empty()) {
            let (field, value) = term.split_once('=').ok_or_else(|| {
                Status::bad_request(format!("invalid fieldSelector: {:?} is not FIELD=VALUE", shortened(term)))
            })?;
            let (name, is_equal) = field.strip_suffix('!').map_or((field, true), |name| (name, false));
            let field = fields_of(target.resource).find(|candidate| *candidate == name.trim());
            let field =
                field.ok_or_else(|| Status::bad_request(format!("field label not supported: {}", shortened(name))))?;
            fields.push((field, is_equal, value.strip_prefix('=').unwrap_or(value).to_owned()));
        }
        if !target.name.is_empty() {
            fields.push((NAME, true, target.name.clone()));
        }
        Ok(Self { labels, fields })
    }

    /// The value that this field must have, if there is one.
    pub(crate) fn required(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(field, is_equal, _)| *field == name && *is_equal).map(|(_, _, value)| value.as_str())
    }

    pub(crate) fn name(&self) -> Option<&str> {
        self.required(NAME)
    }

    pub(crate) fn matches(&self, attributes: &Attributes) -> bool {
        let holds = |(field, is_equal, value): &(&str, bool, String)| {
            attributes.fields.iter().any(|(candidate, actual)| candidate == field && actual == value) == *is_equal
        };
        self.fields.iter().all(holds) && self.labels.matches(&attributes.labels)
    }

    pub(crate) fn selects_all(&self) -> bool {
        self.fields.is_empty() && self.labels.0.is_empty()
    }

    pub(crate) fn selects(&self, resource: Resource, object: &Value) -> bool {
        self.selects_all() || self.matches(&Attributes::of(resource, object))
    }
}
