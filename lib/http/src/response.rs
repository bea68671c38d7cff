//! Responses, whose bodies are read piece by piece so that their size and their pauses can be limited.

use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http::header::AsHeaderName;
use url::Origin;

use crate::error::HttpError;

/// A response whose body has not been read.
#[derive(Debug)]
pub struct Response {
    inner: reqwest::Response,
    origin: Origin,
    stall_timeout: Duration,
}

impl Response {
    pub(crate) fn new(inner: reqwest::Response, stall_timeout: Duration) -> Self {
        Self { origin: inner.url().origin(), inner, stall_timeout }
    }

    /// The server that answered.
    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    pub fn status(&self) -> StatusCode {
        self.inner.status()
    }

    /// Whether the status asks for another attempt.
    pub fn is_transient_failure(&self) -> bool {
        matches!(self.status().as_u16(), 408 | 429 | 500 | 502..=504)
    }

    pub fn header(&self, name: impl AsHeaderName) -> Option<&str> {
        str::from_utf8(self.inner.headers().get(name)?.as_bytes()).ok()
    }

    /// The next part of the body; `None` at its end.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, HttpError> {
        let chunk = unless_stalled(self.stall_timeout, self.inner.chunk()).await?;
        chunk.map_err(|error| HttpError::transient("the connection ended early", &error.without_url()))
    }

    /// The whole body, which may have at most `limit` bytes.
    pub async fn bytes(mut self, limit: usize) -> Result<Vec<u8>, HttpError> {
        let mut body = Vec::new();
        while let Some(chunk) = self.chunk().await? {
            if body.len() + chunk.len() > limit {
                return Err(HttpError::Permanent(format!("the response is larger than the limit of {limit} bytes")));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }
}

pub(crate) async fn unless_stalled<T>(limit: Duration, future: impl Future<Output = T>) -> Result<T, HttpError> {
    let stalled = |_| HttpError::Transient(format!("the server sent nothing for {} s", limit.as_secs_f32()));
    tokio::time::timeout(limit, future).await.map_err(stalled)
}
