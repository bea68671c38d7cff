//! Errors as the `Status` objects of Kubernetes. Clients decide by code and reason, and a few compare the message.

use berth_control::{Error, ErrorKind};
use berth_state::Rejection;
use serde_json::{Value, json};

use crate::json::{Json as _, shortened};
use crate::resource::Resource;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// Status code of HTTP.
    pub code: u16,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
    pub(crate) details: Value,
}

pub(crate) type Result<T, E = Status> = std::result::Result<T, E>;

impl Status {
    /// An error with the usual reason for this code. Clients repeat a request after 429 and 503.
    pub fn new(code: u16, message: impl Into<String>) -> Self {
        let reason = match code {
            400 => "BadRequest",
            401 => "Unauthorized",
            403 => "Forbidden",
            404 => "NotFound",
            405 => "MethodNotAllowed",
            406 => "NotAcceptable",
            409 => "Conflict",
            410 => "Expired",
            413 => "RequestEntityTooLarge",
            415 => "UnsupportedMediaType",
            422 => "Invalid",
            429 => "TooManyRequests",
            503 => "ServiceUnavailable",
            504 => "Timeout",
            _ => "InternalError",
        };
        let details = if matches!(code, 429 | 503) { json!({"retryAfterSeconds": 1}) } else { Value::Null };
        Self { code, reason, message: message.into(), details }
    }

    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(400, message)
    }

    pub(crate) fn no_such_path() -> Self {
        Self::new(404, "the server could not find the requested resource")
    }

    fn of_object(code: u16, resource: Resource, name: &str, message: String) -> Self {
        let mut details = json!({"name": name, "kind": resource.plural()});
        details.set("group", resource.group());
        Self { details, ..Self::new(code, message) }
    }

    pub(crate) fn not_found(resource: Resource, name: &str) -> Self {
        Self::of_object(404, resource, name, format!("{} {:?} not found", resource.full_name(), shortened(name)))
    }

    pub(crate) fn already_exists(resource: Resource, name: &str) -> Self {
        let message = format!("{} {name:?} already exists", resource.full_name());
        Self { reason: "AlreadyExists", ..Self::of_object(409, resource, name, message) }
    }

    pub(crate) fn conflict(resource: Resource, name: &str, reason: &str) -> Self {
        let message = format!("Operation cannot be fulfilled on {} {name:?}: {reason}", resource.full_name());
        Self::of_object(409, resource, name, message)
    }

    /// virtctl compares this text.
    pub(crate) fn modified(resource: Resource, name: &str) -> Self {
        let reason = "the object has been modified; please apply your changes to the latest version and try again";
        Self::conflict(resource, name, reason)
    }

    pub(crate) fn forbidden(resource: Resource, name: &str, reason: &str) -> Self {
        Self::of_object(403, resource, name, format!("{} {name:?} is forbidden: {reason}", resource.full_name()))
    }

    /// A field with a wrong value. [`Self::about`] adds the object.
    pub(crate) fn invalid(field: &str, reason: impl std::fmt::Display) -> Self {
        let reason = format!("Invalid value: {reason}");
        Self::new(422, format!("{field}: {reason}")).with_cause("FieldValueInvalid", field, &reason)
    }

    pub(crate) fn required(field: &str) -> Self {
        Self::new(422, format!("{field}: Required value")).with_cause("FieldValueRequired", field, "Required value")
    }

    pub(crate) fn immutable(field: &str) -> Self {
        Self::invalid(field, "field is immutable")
    }

    #[must_use]
    pub(crate) fn with_cause(mut self, reason: &str, field: &str, message: &str) -> Self {
        self.details["causes"].push(json!({"reason": reason, "field": field, "message": message}));
        self
    }

    /// Changes the names of fields wherever they occur.
    #[must_use]
    pub(crate) fn renaming(mut self, rename: fn(&str) -> String) -> Self {
        self.message = rename(&self.message);
        for cause in self.details.get_mut("causes").and_then(Value::as_array_mut).into_iter().flatten() {
            cause["field"] = rename(cause["field"].text()).into();
        }
        self
    }

    /// Names the object whose field is invalid.
    #[must_use]
    pub(crate) fn about(mut self, resource: Resource, name: &str) -> Self {
        if self.code == 422 && !self.details["causes"].is_null() {
            let (kind, name) = (resource.kind(), shortened(name));
            let group = if resource.group().is_empty() { String::new() } else { format!(".{}", resource.group()) };
            self.message = format!("{kind}{group} {name:?} is invalid: {}", self.message);
            self.details.set("kind", kind);
            self.details.set("group", resource.group());
            self.details.set("name", name);
        }
        self
    }

    pub(crate) fn to_json(&self) -> Value {
        let Self { code, reason, message, details } = self;
        let mut status = json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
            "message": message, "reason": reason, "code": code,
        });
        status.set("details", details.clone());
        status
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let Error { kind, code, message, hint, context } = error;
        if let Some(context) = context {
            tracing::error!(code, "{message}: {context}");
        }
        let message = format!("{message} [{code}]{}", hint.map_or_default(|hint| format!("; {hint}")));
        match kind {
            ErrorKind::Invalid => Self::invalid("spec", message),
            ErrorKind::AlreadyExists => Self { reason: "AlreadyExists", ..Self::new(409, message) },
            ErrorKind::NotFound => Self::new(404, message),
            ErrorKind::Conflict | ErrorKind::Precondition => Self::new(409, message),
            ErrorKind::Denied | ErrorKind::Exhausted => Self::new(403, message),
            ErrorKind::Unavailable => Self::new(503, message),
            ErrorKind::Unknown => Self::new(504, message),
            ErrorKind::OutOfRange => Self::new(410, message),
            ErrorKind::Internal => Self::new(500, message),
        }
    }
}

impl From<Rejection> for Status {
    fn from(rejection: Rejection) -> Self {
        Error::from(rejection).into()
    }
}
