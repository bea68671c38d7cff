//! The HTTP/1.1 client of Berth, on reqwest: for images, S3 stores, identity providers and BMCs.
//!
//! It adds three things to reqwest:
//!
//! - An [`AddressGuard`]. Names are resolved here, and reqwest gets only the permitted addresses. So the address that was
//!   checked is the one that is connected, whatever DNS answers the next time.
//! - Errors that name the cause, say whether another attempt may succeed, and contain nothing secret.
//! - A [`blocking`] form for jobs, in which every wait ends when the job is cancelled.
//!
//! It follows no redirects: the caller decides which headers the next server may see, and its next request passes the
//! guard again. It ignores the proxy variables of the environment, so only the configuration decides where secrets go.

pub mod blocking;
mod client;
mod error;
mod guard;
mod response;
mod retry;
mod route;
mod settings;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod text;

pub use client::Client;
pub use error::HttpError;
pub use guard::AddressGuard;
pub use response::Response;
pub use route::crypto_provider;
pub use settings::{HttpSettings, system_authorities};
pub use text::{basic_authorization, printable, redacted};
