//! Logging, metrics, build information, signals, shutdown, supervision of tasks, and notifications to systemd.
//!
//! All programs use this crate, so that they start and stop alike: they log to standard error in one of two formats, shut down
//! in order at the first signal, and exit immediately at the second.

mod build;
mod log;
mod metrics;
mod page;
mod process;
mod shutdown;
pub mod supervisor;
pub mod tasks;

pub use build::{BUILD_INFO, BuildInfo};
pub use log::{LogFormat, LogFormatError, LogInitError, init_logging};
pub use metrics::{METRICS_CONTENT_TYPE, Metrics};
pub use page::MetricsPage;
pub use process::raise_open_files_limit;
pub use shutdown::{DrainResult, drain, shutdown_signal};
