//! The gRPC API `berth.v1`: generated code and conversions to the model.
//!
//! All protobuf messages between programs are defined in `proto/berth/v1`, except those of the Raft log. Other crates
//! use model types and convert them here. A message from a peer becomes a model value or a [`ConvertError`] that names
//! the field, never a panic. Conversions destructure exhaustively, so a new field that is not converted breaks the
//! build.

#![warn(missing_docs)]

pub mod convert;
pub mod page;
pub mod status;
mod unary;

#[allow(
    missing_docs,
    unreachable_pub,
    missing_debug_implementations,
    clippy::all,
    clippy::pedantic,
    clippy::allow_attributes_without_reason,
    clippy::or_fun_call,
    reason = "generated code, of which we write only the comments"
)]
pub mod v1 {
    //! Generated from `proto/berth/v1`.
    pub use crate::page::ListVmsResponse;
    tonic::include_proto!("berth.v1");
}

#[allow(
    missing_docs,
    unreachable_pub,
    missing_debug_implementations,
    clippy::all,
    clippy::pedantic,
    clippy::allow_attributes_without_reason,
    clippy::or_fun_call,
    reason = "generated code, of which we write only the comments"
)]
pub mod autoscaler {
    //! Generated from `foreign/autoscaler.proto`.
    tonic::include_proto!("clusterautoscaler.cloudprovider.v1.externalgrpc");
}

pub use convert::ConvertError;

/// Maximum size of a [`v1::DryRunRequest`], which has the user data and the secrets of many objects.
pub const MAX_DRY_RUN_BYTES: usize = 16 << 20;
/// Maximum number of steps in a [`v1::DryRunRequest`].
pub const MAX_DRY_RUN_STEPS: usize = 5000;

/// Compiled descriptors of all files in `proto/berth/v1`, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
