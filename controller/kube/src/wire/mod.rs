//! The forms in which clients send and get objects.

pub(crate) mod body;
pub(crate) mod discovery;
pub(crate) mod filter;
pub(crate) mod kind;
pub(crate) mod openapi;
mod openapi_protobuf;
mod protobuf;
pub(crate) mod request;
pub(crate) mod response;
pub(crate) mod table;
pub(crate) mod validate;
