//! Reads `/metrics` as a monitoring system does.

use std::time::Duration;

use berth_pki::{Credentials, ExpectedPeer, Role};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Returns the metrics of the program with this role at this address.
///
/// # Panics
/// When it does not answer, or answers with anything but metrics.
pub async fn scrape(role: Role, address: &str, credentials: &Credentials) -> String {
    let config = credentials.client_config(ExpectedPeer::any(role));
    let connected = berth_pki::connect(address, config, Duration::from_secs(3)).await;
    let mut stream = connected.unwrap_or_else(|error| panic!("cannot connect to {address} as a scraper: {error}"));
    let query = b"GET /metrics HTTP/1.1\r\nHost: metrics\r\nConnection: close\r\n\r\n";
    stream.write_all(query).await.expect("the connection is open");
    let mut answer = Vec::new();
    // The server may close the connection without a TLS close_notify.
    let _ = stream.read_to_end(&mut answer).await;
    let answer = String::from_utf8(answer).expect("metrics are text");
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n") && answer.contains("openmetrics-text"), "{answer}");
    answer
}
