//! The controller program: connects state, planner, control and log.
//!
//! Nothing is decided here. This crate reads the configuration, connects the components through their traits, serves the gRPC
//! API, and stops everything in order.

mod access_log;
pub mod arguments;
mod authority;
mod browser_certificate;
mod clocks;
pub mod config;
mod connector;
mod consensus;
mod directory_hub;
mod divergence;
mod environment;
mod expiry;
pub mod formation;
mod grpc;
mod guest_cluster;
mod health;
mod host_control;
mod hosts;
mod metrics;
mod oidc_login;
mod original;
mod packaged_images;
mod peers;
pub mod restore;
mod run;
mod sealing;
mod state_machine;
mod storage_hosts;
mod update_source;

pub use grpc::requests;
pub use run::run;
