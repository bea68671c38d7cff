//! Responses, and the forms in which a client can ask for objects.

use std::convert::Infallible;

use berth_model::Timestamp;
use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use http::header::{CONTENT_TYPE, RETRY_AFTER, WARNING};
use http::{HeaderValue, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;
use serde_json::{Value, json};

use super::request::{Call, not_acceptable};
use super::table;
use crate::json::to_bytes;
use crate::resource::Resource;
use crate::status::{Result, Status};

pub type Response = http::Response<UnsyncBoxBody<Bytes, Infallible>>;

const JSON: &str = "application/json";
/// Some clients and proxies refuse larger headers.
const MAX_WARNINGS: usize = 16;

pub(crate) fn bytes(code: u16, media_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Full::new(body.into()).boxed_unsync());
    *response.status_mut() = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

pub(crate) fn json(code: u16, value: &Value) -> Response {
    bytes(code, JSON, to_bytes(value))
}

pub(crate) fn empty(code: u16) -> Response {
    bytes(code, "text/plain", Bytes::new())
}

/// JSON that is sent piece by piece.
pub(crate) fn stream(pieces: impl Stream<Item = Bytes> + Send + 'static) -> Response {
    bytes(200, JSON, Bytes::new()).map(|_| StreamBody::new(pieces.map(|piece| Ok(Frame::data(piece)))).boxed_unsync())
}

pub(crate) fn with_warnings(mut response: Response, warnings: &[String]) -> Response {
    for warning in warnings.iter().take(MAX_WARNINGS) {
        let plain = |letter: char| if letter.is_ascii_graphic() { letter } else { ' ' };
        let text: String = warning.chars().take(250).map(plain).collect();
        if let Ok(value) = HeaderValue::try_from(format!("299 - {}", Value::from(text))) {
            response.headers_mut().append(WARNING, value);
        }
    }
    response
}

impl Status {
    pub fn to_response(&self) -> Response {
        let mut response = json(self.code, &self.to_json());
        if let Some(seconds) = self.details["retryAfterSeconds"].as_u64() {
            response.headers_mut().insert(RETRY_AFTER, seconds.into());
        }
        response
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Format {
    Object,
    Metadata,
    /// Rows for `kubectl get`, each with its object's metadata or the whole object.
    Table {
        has_objects: bool,
    },
}

impl Format {
    pub(crate) fn of(call: &Call) -> Result<Self> {
        let format = call.accepted()?.into_iter().find_map(|parameters| {
            match (parameters.get("as").copied(), parameters.get("v").copied()) {
                (None, _) => Some(Self::Object),
                (Some("Table"), Some("v1")) => {
                    Some(Self::Table { has_objects: call.parameter("includeObject") == "Object" })
                }
                (Some("PartialObjectMetadata" | "PartialObjectMetadataList"), Some("v1")) => Some(Self::Metadata),
                (Some(_), _) => None,
            }
        });
        format.ok_or_else(not_acceptable)
    }

    /// An object as an item of a list.
    pub(crate) fn item(self, resource: Resource, object: Value, now: Timestamp) -> Value {
        match self {
            Self::Object => object,
            Self::Metadata => {
                json!({"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadata", "metadata": object["metadata"]})
            }
            Self::Table { has_objects } => {
                let cells = table::cells(resource, &object, now);
                let object = if has_objects { object } else { Self::Metadata.item(resource, object, now) };
                json!({"cells": cells, "object": object})
            }
        }
    }

    /// A list without its items and metadata, and the name of the field for the items.
    pub(crate) fn list(self, resource: Resource) -> (Value, &'static str) {
        match self {
            Self::Object => {
                (json!({"apiVersion": resource.api_version(), "kind": format!("{}List", resource.kind())}), "items")
            }
            Self::Metadata => (json!({"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadataList"}), "items"),
            Self::Table { .. } => {
                let columns = table::columns(resource);
                (json!({"apiVersion": "meta.k8s.io/v1", "kind": "Table", "columnDefinitions": columns}), "rows")
            }
        }
    }

    /// An object by itself.
    pub(crate) fn single(self, resource: Resource, object: Value, now: Timestamp) -> Value {
        let Self::Table { .. } = self else { return self.item(resource, object, now) };
        let (mut table, rows) = self.list(resource);
        table["metadata"] = json!({"resourceVersion": object["metadata"]["resourceVersion"]});
        table[rows] = json!([self.item(resource, object, now)]);
        table
    }
}
