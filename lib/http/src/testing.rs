//! An HTTP server for tests. Handlers write raw bytes, so that they can violate the protocol.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

#[derive(Clone, Debug)]
pub struct Request {
    /// How many requests the server had received before this one.
    pub number: usize,
    pub method: String,
    pub target: String,
    /// The values of the headers, by their names in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

impl Request {
    pub fn read(stream: impl Read) -> Option<Self> {
        let mut reader = BufReader::new(stream);
        let mut lines = reader.by_ref().lines().map_while(Result::ok);
        let first = lines.next()?;
        let mut words = first.split(' ').map(str::to_owned);
        let header = |line: String| line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned()));
        let headers: BTreeMap<_, _> = lines.map_while(header).collect();
        let mut body = vec![0; headers.get("content-length").map_or(Some(0), |length| length.parse().ok())?];
        reader.read_exact(&mut body).ok()?;
        Some(Self { number: 0, method: words.next()?, target: words.next()?, headers, body })
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }
}

/// Serves one request per connection, until the test's process ends.
#[derive(Debug)]
pub struct Server {
    /// URL of the server, as `http://address:port`.
    pub url: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Server {
    pub fn start(handler: impl Fn(&Request, &TcpStream) + Send + Sync + 'static) -> Self {
        Self::start_at("127.0.0.1", handler)
    }

    pub fn start_at(address: &str, handler: impl Fn(&Request, &TcpStream) + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind((address, 0)).expect("a port is free");
        let url = format!("http://{}", listener.local_addr().expect("the listener is bound"));
        let server = Self { url, requests: Arc::default() };
        let shared = Arc::new((handler, Arc::clone(&server.requests)));
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let shared = Arc::clone(&shared);
                std::thread::spawn(move || {
                    let (handler, requests) = &*shared;
                    let Some(mut request) = Request::read(&stream) else { return };
                    let mut requests = requests.lock().expect("nothing panics under the lock");
                    request.number = requests.len();
                    requests.push(request.clone());
                    drop(requests);
                    handler(&request, &stream);
                });
            }
        });
        server
    }

    pub fn requests(&self) -> Vec<Request> {
        self.requests.lock().expect("nothing panics under the lock").clone()
    }
}

/// Writes a response. Its length is that of the body unless the headers state one.
pub fn respond(mut stream: impl Write, status: u16, headers: &[&str], body: &[u8]) {
    let mut lines = vec![format!("HTTP/1.1 {status} Status"), "Connection: close".to_owned()];
    lines.extend(headers.iter().map(ToString::to_string));
    if !headers.iter().any(|header| header.starts_with("Content-Length")) {
        lines.push(format!("Content-Length: {}", body.len()));
    }
    // The client may have given up already.
    let _ =
        stream.write_all(&[lines.join("\r\n").as_bytes(), b"\r\n\r\n", body].concat()).and_then(|()| stream.flush());
}

/// Bytes that do not compress, the same for the same seed.
pub fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut data = vec![0; length];
    for word in data.as_chunks_mut().0 {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        *word = state.to_le_bytes();
    }
    data
}
