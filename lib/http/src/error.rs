//! Why a request fails.

use std::error::Error;
use std::io;

/// Why a request failed. The texts contain no headers, passwords or queries.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("the request was cancelled")]
    Cancelled,
    /// Another attempt may succeed.
    #[error("{0}")]
    Transient(String),
    #[error("{0}")]
    Permanent(String),
}

impl HttpError {
    /// Quotes only the innermost cause: the outer ones say little, and that of reqwest has the whole URL.
    pub(crate) fn transient(context: &str, error: &(dyn Error + 'static)) -> Self {
        Self::Transient(format!("{context} ({})", causes(error).last().unwrap_or(error)))
    }
}

/// An error and its causes, from the outside in.
pub(crate) fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| {
        // The source of an I/O error skips the error that it wraps, such as that of rustls.
        match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            Some(wrapped) => Some(wrapped as &(dyn Error + 'static)),
            None => error.source(),
        }
    })
}
