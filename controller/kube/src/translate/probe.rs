//! The readiness and liveness probes of a machine.

use std::fmt::Write as _;
use std::time::Duration;

use berth_model::access::Right;
use http::{HeaderName, HeaderValue, uri::PathAndQuery};
use serde_json::Value;

use super::{TEMPLATE, count, unsupported};
use crate::json::Json as _;
use crate::status::{Result, Status};
use crate::subresource::guest::GuestCheck;

pub(crate) const READINESS: &str = "readinessProbe";
pub(crate) const LIVENESS: &str = "livenessProbe";
/// What the writer of a probe needs: it reaches into the guest, and may end its run.
pub(crate) const RIGHTS: [Right; 3] = [Right::VmPort, Right::VmAgent, Right::VmPower];
/// The leader keeps the request of every probe in memory.
const MAX_REQUEST_BYTES: usize = 4096;
/// A probe takes one of the leader's places for this long.
const MAX_TIMEOUT_SECONDS: u32 = 60;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Probe {
    pub(crate) check: GuestCheck,
    pub(crate) initial_delay: Duration,
    pub(crate) period: Duration,
    pub(crate) timeout: Duration,
    /// How many equal results in a row change its verdict.
    pub(crate) success_threshold: u32,
    pub(crate) failure_threshold: u32,
}

/// `name` is [`READINESS`] or [`LIVENESS`].
pub(crate) fn probe(spec: &Value, name: &str) -> Result<Option<Probe>> {
    let (probe, field) = (&spec[name], format!("{TEMPLATE}.{name}"));
    if probe.is_null() {
        return Ok(None);
    }
    let number = |name: &str, default| -> Result<u32> {
        Ok(count(&probe[name], &format!("{field}.{name}"))?.unwrap_or(default))
    };
    let seconds = |name: &str, default| number(name, default).map(|seconds| Duration::from_secs(seconds.into()));
    let handlers = ["tcpSocket", "httpGet", "guestAgentPing", "exec"].map(|handler| !probe[handler].is_null());
    let check = match handlers {
        [true, false, false, false] => GuestCheck::Port(port(&probe["tcpSocket"], &format!("{field}.tcpSocket"))?),
        [false, true, false, false] => http_check(&probe["httpGet"], &format!("{field}.httpGet"))?,
        [false, false, true, false] => GuestCheck::Agent,
        _ => return Err(Status::invalid(&field, "it must have exactly one of tcpSocket, httpGet and guestAgentPing")),
    };
    if name == LIVENESS && number("successThreshold", 1)? != 1 {
        return Err(Status::invalid(&format!("{field}.successThreshold"), "it must be 1"));
    }
    if number("timeoutSeconds", 1)? > MAX_TIMEOUT_SECONDS {
        return Err(Status::invalid(
            &format!("{field}.timeoutSeconds"),
            format!("it is at most {MAX_TIMEOUT_SECONDS}"),
        ));
    }
    Ok(Some(Probe {
        check,
        initial_delay: seconds("initialDelaySeconds", 0)?,
        period: seconds("periodSeconds", 10)?,
        timeout: seconds("timeoutSeconds", 1)?,
        success_threshold: number("successThreshold", 1)?,
        failure_threshold: number("failureThreshold", 3)?,
    }))
}

fn port(handler: &Value, field: &str) -> Result<u16> {
    if !handler["host"].is_blank() {
        return Err(Status::invalid(&format!("{field}.host"), "a probe can only reach its own guest"));
    }
    let port = handler["port"].as_u64().and_then(|port| u16::try_from(port).ok()).filter(|port| *port != 0);
    port.ok_or_else(|| unsupported(&format!("{field}.port"), &handler["port"], "a number from 1 to 65535"))
}

fn http_check(get: &Value, field: &str) -> Result<GuestCheck> {
    if !["", "HTTP"].contains(&get["scheme"].text()) {
        return Err(unsupported(&format!("{field}.scheme"), &get["scheme"], "HTTP, or tcpSocket"));
    }
    let path = format!("/{}", get["path"].text().trim_start_matches('/'));
    let path: PathAndQuery = path.parse().map_err(|error| Status::invalid(&format!("{field}.path"), error))?;
    let mut request = format!("GET {path} HTTP/1.1\r\nConnection: close\r\n");
    let headers = get["httpHeaders"].items().iter().map(|header| (header["name"].text(), header["value"].text()));
    let has_host = headers.clone().any(|(name, _)| name.eq_ignore_ascii_case("host"));
    for (name, value) in headers.chain((!has_host).then_some(("Host", "localhost"))) {
        if name.parse::<HeaderName>().is_err() || value.parse::<HeaderValue>().is_err() {
            return Err(Status::invalid(&format!("{field}.httpHeaders"), "a name or value is not valid in HTTP"));
        }
        write!(request, "{name}: {value}\r\n").expect("writing to a string cannot fail");
    }
    if request.len() > MAX_REQUEST_BYTES {
        return Err(Status::invalid(field, format!("path and headers can have at most {MAX_REQUEST_BYTES} bytes")));
    }
    Ok(GuestCheck::Http { port: port(get, field)?, request: request + "\r\n" })
}
