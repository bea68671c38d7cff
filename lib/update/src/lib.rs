//! Updates: the signed file of a system image, the index of a source, and how a machine receives and installs an update.
//!
//! The daemons receive an update, the program of the system image installs it, and the command line sends it.

pub mod appliance;
pub mod command;
pub mod file;
pub mod index;
pub mod install;
pub mod orders;
pub mod problem;
pub mod publish;
pub mod received;
pub mod updater;
