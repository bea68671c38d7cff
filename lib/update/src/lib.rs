//! Updates of Berth's system image: the signed file, and how a machine receives and installs it.
//!
//! The daemons receive an update, the program of the system image installs it, and the command line sends it.

pub mod command;
pub mod file;
pub mod install;
pub mod problem;
pub mod received;
