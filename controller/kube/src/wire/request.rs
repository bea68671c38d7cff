//! Path, parameters and headers of a request.

use std::collections::BTreeMap;

use berth_model::{Name, Revision};
use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, HeaderName, Method};

use super::validate::Strictness;
use crate::Client;
use crate::json::shortened;
use crate::resource::Resource;
use crate::status::{Result, Status};

/// A request of an authenticated client, with its whole body.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) client: Client,
    pub(crate) method: Method,
    pub(crate) headers: HeaderMap,
    pub(crate) query: BTreeMap<String, String>,
    pub(crate) body: Bytes,
}

/// What a path below a group and version names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Path {
    pub(crate) namespace: Option<Name>,
    pub(crate) plural: String,
    /// Empty for a collection.
    pub(crate) name: String,
    /// The subresource, and what follows it.
    pub(crate) rest: Vec<String>,
}

impl Path {
    pub(crate) fn parse(segments: &[&str]) -> Result<Self> {
        let (namespace, segments) = match segments {
            ["namespaces", namespace, rest @ ..] if !matches!(rest, [] | ["status" | "finalize"]) => {
                (Some(namespace.parse().map_err(|_| Status::not_found(Resource::Namespace, namespace))?), rest)
            }
            _ => (None, segments),
        };
        let mut segments = segments.iter().map(|segment| (*segment).to_owned());
        let (plural, name) = (segments.next().unwrap_or_default(), segments.next().unwrap_or_default());
        Ok(Self { namespace, plural, name, rest: segments.collect() })
    }

    /// As in a Role; none if the method means nothing here.
    pub(crate) fn verb(&self, method: &Method, is_watch: bool) -> Option<&'static str> {
        Some(match (method.as_str(), self.name.is_empty()) {
            ("GET", _) if is_watch => "watch",
            ("GET", true) => "list",
            ("GET", false) => "get",
            ("POST", true) => "create",
            ("PUT", false) => "update",
            ("PATCH", false) => "patch",
            ("DELETE", false) => "delete",
            ("DELETE", true) => "deletecollection",
            _ => return None,
        })
    }

    pub(crate) fn subresource(&self) -> &str {
        self.rest.first().map_or("", String::as_str)
    }
}

/// An object, or without a name a collection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Target {
    pub(crate) resource: Resource,
    /// None for all namespaces, and for resources that have none.
    pub(crate) namespace: Option<Name>,
    pub(crate) name: String,
}

impl Target {
    pub(crate) fn new(resource: Resource, namespace: &Name, name: &str) -> Self {
        Self { resource, namespace: resource.is_namespaced().then(|| namespace.clone()), name: name.to_owned() }
    }

    pub(crate) fn not_found(&self) -> Status {
        Status::not_found(self.resource, &self.name)
    }

    pub(crate) fn conflict(&self, reason: &str) -> Status {
        Status::conflict(self.resource, &self.name, reason)
    }
}

impl Call {
    /// Empty if it is absent.
    pub(crate) fn parameter(&self, name: &str) -> &str {
        self.query.get(name).map_or("", String::as_str)
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        self.query.get(name).is_some_and(|value| is_true(value))
    }

    pub(crate) fn number(&self, name: &str) -> Result<Option<u64>> {
        let text = self.parameter(name);
        let invalid = |_| Status::bad_request(format!("{name} must be a number, not {:?}", shortened(text)));
        (!text.is_empty()).then(|| text.parse().map_err(invalid)).transpose()
    }

    pub(crate) fn resource_version(&self) -> Result<Option<Revision>> {
        Ok(self.number("resourceVersion")?.map(Revision))
    }

    pub(crate) fn header(&self, name: &HeaderName) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// The type of the body, without parameters.
    pub(crate) fn media_type(&self) -> String {
        self.header(&CONTENT_TYPE).split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
    }

    /// The entries of `Accept` that JSON satisfies, each with its parameters, in the client's order.
    pub(crate) fn accepted(&self) -> Result<Vec<BTreeMap<&str, &str>>> {
        let mut accepted = Vec::new();
        for entry in self.header(&ACCEPT).split(',') {
            let mut parts = entry.split(';').map(str::trim);
            if matches!(parts.next(), Some("application/json" | "application/*" | "*/*" | "")) {
                accepted.push(parts.filter_map(|part| part.split_once('=')).collect());
            }
        }
        if accepted.is_empty() { Err(not_acceptable()) } else { Ok(accepted) }
    }

    pub(crate) fn is_dry_run(&self) -> Result<bool> {
        is_dry_run(self.query.get("dryRun").map(String::as_str))
    }

    pub(crate) fn strictness(&self) -> Result<Strictness> {
        match self.parameter("fieldValidation") {
            "" | "Warn" => Ok(Strictness::Warn),
            "Strict" => Ok(Strictness::Strict),
            "Ignore" => Ok(Strictness::Ignore),
            _ => Err(Status::invalid("fieldValidation", "must be Ignore, Warn or Strict")),
        }
    }

    /// The name under which the client's fields are recorded: the one that it gives, or that of its program.
    pub(crate) fn field_manager(&self) -> String {
        let program = self.header(&USER_AGENT).split('/').next().filter(|program| !program.is_empty());
        let given = Some(self.parameter("fieldManager")).filter(|manager| !manager.is_empty());
        given.or(program).unwrap_or("unknown").chars().take(128).collect()
    }
}

/// As in Kubernetes, every value of a parameter but `0` and `false` is true.
pub(super) fn is_true(value: &str) -> bool {
    value != "0" && !value.eq_ignore_ascii_case("false")
}

pub(crate) fn not_acceptable() -> Status {
    Status::new(406, "only the following media types are accepted: application/json")
}

/// Reads the values of `dryRun`, from a parameter or from a body.
pub(crate) fn is_dry_run<'a>(values: impl IntoIterator<Item = &'a str>) -> Result<bool> {
    let check = |_, value| if value == "All" { Ok(true) } else { Err(Status::invalid("dryRun", "must be All")) };
    values.into_iter().try_fold(false, check)
}
