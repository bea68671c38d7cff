//! A client for the five migration calls of libvirt's protocol, which its public API lacks.
//!
//! A message is its length, a header and a body, all in XDR (RFC 4506). Libvirt ties a migration to the connection that
//! began it, so each has its own.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use berth_host::backend::BackendError;

use super::{CALL_TIMEOUT, Request, failed};
use crate::connection::truncated;

const PROGRAM: u32 = 0x2000_8086;
const PROTOCOL_VERSION: u32 = 1;
/// The length and the six numbers of the header.
const HEADER_BYTES: usize = 28;
/// The longest reply has a domain's XML, of at most 1 MiB.
const MAX_REPLY_BYTES: usize = 4 << 20;

const MESSAGE_CALL: u32 = 0;
const MESSAGE_REPLY: u32 = 1;
const STATUS_OK: u32 = 0;
/// Precede an optional value.
const ABSENT: u32 = 0;
const PRESENT: u32 = 1;

#[derive(Clone, Copy, Debug)]
enum Procedure {
    Open = 1,
    LookUpByName = 23,
    ListAuthentications = 66,
    Begin = 302,
    Prepare = 303,
    Perform = 305,
    Finish = 306,
    Confirm = 307,
}

#[derive(Clone, Debug)]
pub(super) enum Parameter {
    Number(u32),
    Text(String),
}

/// A name is repeated for each value of a list.
pub(super) type Parameters = Vec<(&'static str, Parameter)>;

/// A domain, as libvirt has encoded it.
#[derive(Debug)]
pub(super) struct DomainHandle(Vec<u8>);

/// The socket that libvirt's own client uses for this URI.
pub(super) fn daemon_socket(uri: &str) -> Result<PathBuf, BackendError> {
    let (address, query) = uri.split_once('?').unwrap_or((uri, ""));
    if !matches!(address, "qemu:///system" | "qemu+unix:///system") {
        let message = format!("migrations need the libvirt daemon of this host, but libvirt_uri is {uri}");
        return Err(failed("connecting to libvirt", message));
    }
    if let Some(socket) = query.split('&').find_map(|setting| setting.strip_prefix("socket=")) {
        return Ok(socket.into());
    }
    let modular = Path::new("/run/libvirt/virtqemud-sock");
    Ok(if modular.exists() { modular.into() } else { "/run/libvirt/libvirt-sock".into() })
}

/// A connection to libvirt's daemon.
#[derive(Debug)]
pub(super) struct Client {
    stream: UnixStream,
    socket: PathBuf,
    /// What its errors say that it was doing.
    operation: String,
    serial: u32,
}

impl Client {
    pub(super) fn connect(uri: &str, operation: &str) -> Result<Self, BackendError> {
        let socket = daemon_socket(uri)?;
        let stream = UnixStream::connect(&socket).map_err(|error| unreachable(&socket, &error))?;
        let mut client = Self { stream, socket, operation: operation.to_owned(), serial: 0 };
        // With polkit, this call is what lets root in.
        client.call(Procedure::ListAuthentications, &Body::default(), Some(CALL_TIMEOUT))?;
        let open = Body::default().number(PRESENT).bytes(b"qemu:///system").number(0);
        client.call(Procedure::Open, &open, Some(CALL_TIMEOUT))?;
        Ok(client)
    }

    pub(super) fn look_up(&mut self, name: &str) -> Result<DomainHandle, BackendError> {
        self.call(Procedure::LookUpByName, &Body::default().bytes(name.as_bytes()), Some(CALL_TIMEOUT))
            .map(DomainHandle)
    }

    /// Returns the domain's XML and a cookie.
    pub(super) fn begin(
        &mut self,
        domain: &DomainHandle,
        request: &Request,
    ) -> Result<(String, Vec<u8>), BackendError> {
        let body = Body::about(domain).parameters(&request.parameters).number(request.flags);
        let reply = self.call(Procedure::Begin, &body, Some(CALL_TIMEOUT))?;
        self.decode(&reply, |reader| {
            let cookie = reader.cookie()?;
            Some((String::from_utf8(reader.bytes()?.to_vec()).ok()?, cookie))
        })
    }

    pub(super) fn prepare(
        &mut self,
        request: &Request,
        cookie: &str,
        limit: Duration,
    ) -> Result<Vec<u8>, BackendError> {
        let reply = self.call(Procedure::Prepare, &Body::default().request(request, cookie), Some(limit))?;
        self.decode(&reply, Reader::cookie)
    }

    /// Has no time limit: whoever watches the progress aborts it.
    pub(super) fn perform(
        &mut self,
        domain: &DomainHandle,
        request: &Request,
        cookie: &str,
    ) -> Result<Vec<u8>, BackendError> {
        // The absent value is the URI of the other daemon.
        let body = Body::about(domain).number(ABSENT).request(request, cookie);
        let reply = self.call(Procedure::Perform, &body, None)?;
        self.decode(&reply, Reader::cookie)
    }

    pub(super) fn finish(&mut self, request: &Request, cookie: &str) -> Result<(), BackendError> {
        let body = Body::default().request(request, cookie).not_cancelled();
        self.call(Procedure::Finish, &body, Some(CALL_TIMEOUT)).map(drop)
    }

    pub(super) fn confirm(&mut self, domain: &DomainHandle, request: &Request) -> Result<(), BackendError> {
        let no_cookie = b"";
        let body = Body::about(domain).parameters(&request.parameters).bytes(no_cookie).number(request.flags);
        self.call(Procedure::Confirm, &body.not_cancelled(), Some(CALL_TIMEOUT)).map(drop)
    }

    /// Returns the body of the reply.
    fn call(&mut self, procedure: Procedure, body: &Body, limit: Option<Duration>) -> Result<Vec<u8>, BackendError> {
        self.serial += 1;
        let (status, reply) = exchange(&mut self.stream, procedure, self.serial, body, limit)
            .map_err(|error| unreachable(&self.socket, &error))?;
        if status == STATUS_OK {
            return Ok(reply);
        }
        Err(failed(&self.operation, truncated(&self.decode(&reply, Reader::error_message)?)))
    }

    fn decode<'a, T>(
        &self,
        reply: &'a [u8],
        read: impl FnOnce(&mut Reader<'a>) -> Option<T>,
    ) -> Result<T, BackendError> {
        read(&mut Reader(reply)).ok_or_else(|| unreachable(&self.socket, &invalid("its reply is incomplete")))
    }
}

/// Returns status and body of the reply.
fn exchange(
    stream: &mut UnixStream,
    procedure: Procedure,
    serial: u32,
    body: &Body,
    limit: Option<Duration>,
) -> io::Result<(u32, Vec<u8>)> {
    let header = |kind| {
        Body::default().number(PROGRAM).number(PROTOCOL_VERSION).number(procedure as u32).number(kind).number(serial)
    };
    let length = Body::default().length(HEADER_BYTES + body.0.len());
    stream.set_write_timeout(Some(CALL_TIMEOUT))?;
    stream.set_read_timeout(limit)?;
    stream.write_all(&[length.0.as_slice(), &header(MESSAGE_CALL).number(STATUS_OK).0, &body.0].concat())?;

    let mut read_number = || {
        let mut bytes = [0; 4];
        stream.read_exact(&mut bytes).map(|()| u32::from_be_bytes(bytes))
    };
    let length = read_number()? as usize;
    if !(HEADER_BYTES..=MAX_REPLY_BYTES).contains(&length) {
        return Err(invalid(&format!("its reply has {length} bytes")));
    }
    let mut received = Body::default();
    for _ in 0..5 {
        received = received.number(read_number()?);
    }
    if received.0 != header(MESSAGE_REPLY).0 {
        return Err(invalid("its message is no reply to the call"));
    }
    let status = read_number()?;
    let mut reply = vec![0; length - HEADER_BYTES];
    stream.read_exact(&mut reply)?;
    Ok((status, reply))
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

fn unreachable(socket: &Path, error: &io::Error) -> BackendError {
    let message = match error.kind() {
        io::ErrorKind::UnexpectedEof => "it closed the connection".to_owned(),
        io::ErrorKind::WouldBlock => "the call took too long".to_owned(),
        _ => error.to_string(),
    };
    BackendError::Unreachable { target: format!("libvirt at {}", socket.display()), message }
}

/// The encoded values of one message of libvirt's protocol.
#[derive(Default)]
struct Body(Vec<u8>);

impl Body {
    fn about(domain: &DomainHandle) -> Self {
        Self(domain.0.clone())
    }

    fn number(mut self, number: u32) -> Self {
        self.0.extend(number.to_be_bytes());
        self
    }

    fn length(self, length: usize) -> Self {
        self.number(u32::try_from(length).expect("XML and cookies are limited to megabytes"))
    }

    fn bytes(mut self, bytes: &[u8]) -> Self {
        self = self.length(bytes.len());
        self.0.extend(bytes);
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    fn parameters(mut self, parameters: &Parameters) -> Self {
        self = self.length(parameters.len());
        for (name, value) in parameters {
            self = self.bytes(name.as_bytes());
            self = match value {
                Parameter::Number(number) => self.number(virt_sys::VIR_TYPED_PARAM_INT).number(*number),
                Parameter::Text(text) => self.number(virt_sys::VIR_TYPED_PARAM_STRING).bytes(text.as_bytes()),
            };
        }
        self
    }

    /// Libvirt wants the zero byte of a C string at the end of a cookie.
    fn request(self, request: &Request, cookie: &str) -> Self {
        self.parameters(&request.parameters).bytes(format!("{cookie}\0").as_bytes()).number(request.flags)
    }

    fn not_cancelled(self) -> Self {
        self.number(0)
    }
}

/// The rest of a reply.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn number(&mut self) -> Option<u32> {
        let (number, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u32::from_be_bytes(*number))
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.number()? as usize;
        let (padded, rest) = self.0.split_at_checked(length.next_multiple_of(4))?;
        self.0 = rest;
        padded.get(..length)
    }

    fn cookie(&mut self) -> Option<Vec<u8>> {
        let cookie = self.bytes()?;
        Some(cookie.strip_suffix(b"\0").unwrap_or(cookie).to_vec())
    }

    fn error_message(&mut self) -> Option<String> {
        let (code, _component) = (self.number()?, self.number()?);
        if self.number()? == ABSENT {
            return Some(format!("libvirt reports error {code}"));
        }
        Some(String::from_utf8_lossy(self.bytes()?).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use std::net::Shutdown;

    use super::*;

    /// The outcome of the first call, Begin, to a daemon that sends these bytes and hangs up.
    fn begin_with_reply(bytes: &[u8]) -> Result<(String, Vec<u8>), String> {
        let (stream, mut daemon) = UnixStream::pair().unwrap();
        daemon.write_all(bytes).unwrap();
        daemon.shutdown(Shutdown::Write).unwrap();
        let mut client = Client { stream, socket: "sock".into(), operation: "trying".into(), serial: 0 };
        let request = Request { flags: 0, parameters: Vec::new() };
        client.begin(&DomainHandle(Vec::new()), &request).map_err(|error| error.to_string())
    }

    fn reply(serial: u32, status: u32, body: &Body) -> Vec<u8> {
        let header = [PROGRAM, PROTOCOL_VERSION, 302, MESSAGE_REPLY, serial, status];
        let header = header.into_iter().fold(Body::default().length(HEADER_BYTES + body.0.len()), Body::number);
        [header.0.as_slice(), &body.0].concat()
    }

    #[test]
    fn replies_and_errors_are_decoded() {
        let success = reply(1, STATUS_OK, &Body::default().bytes(b"<c/>\0").bytes(b"<domain/>"));
        assert_eq!(begin_with_reply(&success), Ok(("<domain/>".to_owned(), b"<c/>".to_vec())));
        let error = reply(1, 1, &Body::default().number(55).number(10).number(PRESENT).bytes(b"not now"));
        assert_eq!(begin_with_reply(&error).unwrap_err(), "trying: not now");
    }

    #[test]
    fn broken_replies_leave_the_outcome_unknown() {
        let complete = reply(1, STATUS_OK, &Body::default().bytes(b"").bytes(b"<domain/>"));
        for (bytes, expected) in [
            (complete[..30].to_vec(), "it closed the connection"),
            (u32::MAX.to_be_bytes().to_vec(), "its reply has 4294967295 bytes"),
            (3_u32.to_be_bytes().to_vec(), "its reply has 3 bytes"),
            (reply(2, STATUS_OK, &Body::default()), "its message is no reply to the call"),
            (reply(1, STATUS_OK, &Body::default().number(u32::MAX)), "its reply is incomplete"),
        ] {
            assert_eq!(begin_with_reply(&bytes).unwrap_err(), format!("no answer from libvirt at sock: {expected}"));
        }
    }

    #[test]
    fn silent_daemon_times_out() {
        let (mut stream, _daemon) = UnixStream::pair().unwrap();
        let outcome = exchange(&mut stream, Procedure::Begin, 1, &Body::default(), Some(Duration::from_millis(1)));
        assert_eq!(outcome.unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }

    #[test]
    fn only_a_local_daemon_is_used() {
        assert_eq!(daemon_socket("qemu+unix:///system?mode=direct&socket=/a/b").unwrap(), Path::new("/a/b"));
        assert!(daemon_socket("qemu:///system").unwrap().starts_with("/run/libvirt"));
        assert!(daemon_socket("qemu:///embed?root=/a").is_err());
    }
}
