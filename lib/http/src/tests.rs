//! The client against servers on loopback. Redirects, resumption and certificates are tested through berth-import.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use http::{HeaderMap, Method};
use rustls::RootCertStore;

use crate::blocking::Client;
use crate::route::{Route, RouteOptions, Trust};
use crate::testing::{Request, Server, respond};
use crate::{AddressGuard, HttpError, HttpSettings};

static NOT_CANCELLED: AtomicBool = AtomicBool::new(false);

fn client(proxy: Option<&str>, guard: Option<&AddressGuard>) -> Client<'static> {
    let settings = HttpSettings { proxy: proxy.map(str::to_owned), ..HttpSettings::default() };
    Client::new(&settings, guard, &NOT_CANCELLED).unwrap()
}

fn get(client: &Client<'_>, url: &str) -> Result<Vec<u8>, HttpError> {
    client.send(Method::GET, &url.parse().unwrap(), HeaderMap::new(), Bytes::new())?.bytes(10)
}

fn answering(status: u16, body: &'static [u8]) -> Server {
    Server::start(move |_, stream| respond(stream, status, &[], body))
}

/// A socket that has a port but does not listen, so that connections are refused. Also returns its address.
fn closed_port() -> (tokio::net::TcpSocket, String) {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}

#[test]
fn guard_refuses_names_and_literals_also_behind_a_proxy() {
    let (server, proxy) = (answering(200, b""), answering(200, b""));
    for client in [None, Some(proxy.url.as_str())].map(|proxy| client(proxy, Some(&AddressGuard::default()))) {
        for start in ["http://127.0.0.1", "https://127.0.0.1", "http://localhost", "http://[::ffff:127.0.0.1]"] {
            let error = get(&client, &server.url.replace("http://127.0.0.1", start)).unwrap_err();
            assert!(matches!(&error, HttpError::Permanent(text) if text.contains("is a loopback address")), "{error}");
        }
    }
    assert!(server.requests().is_empty() && proxy.requests().is_empty());
}

#[test]
fn kept_connection_does_not_serve_another_origin() {
    let (allowed, refused) = (answering(200, b""), Server::start_at("127.0.0.2", |_, _| ()));
    let client =
        client(None, Some(&AddressGuard { allowed: vec!["127.0.0.1/32".parse().unwrap()], management: vec![] }));
    get(&client, &allowed.url).unwrap();
    assert!(get(&client, &refused.url).unwrap_err().to_string().contains("is a loopback address"));
    assert!(refused.requests().is_empty());
}

#[tokio::test]
async fn route_connects_to_its_addresses_without_dns() {
    let server = Server::start_at("127.0.0.2", |_, stream| respond(stream, 204, &[], b""));
    let url = server.url.replace("127.0.0.2", "localhost").parse().unwrap();
    let options = RouteOptions {
        proxy: None,
        addresses: vec![server.url.trim_start_matches("http://").parse().unwrap()],
        trust: Trust::Authorities(Arc::new(RootCertStore::empty())),
        ca_setting: "",
        stall_timeout: HttpSettings::default().stall_timeout,
    };
    let route = Route::new(&url, options).unwrap();
    assert_eq!(route.send(Method::GET, &url, HeaderMap::new(), Bytes::new()).await.unwrap().status(), 204);
}

#[test]
fn refused_tunnel_names_the_status() {
    let server = answering(200, b"");
    for (status, is_transient) in [(403, false), (407, false), (503, true)] {
        let proxy = answering(status, b"");
        let error = get(&client(Some(&proxy.url), None), &server.url.replace("http", "https")).unwrap_err();
        assert!(error.to_string().starts_with(&format!("the proxy answered {status}")), "{error}");
        assert_eq!(matches!(error, HttpError::Transient(_)), is_transient);
        for request in proxy.requests() {
            assert_eq!(format!("{} http://{}", request.method, request.target), format!("CONNECT {}", server.url));
        }
    }
}

#[test]
fn refused_connection_names_server_or_proxy() {
    let (_socket, address) = closed_port();
    for scheme in ["http", "https"] {
        let url = format!("{scheme}://user:hunter2@{address}/?key=hunter2");
        for (proxy, start) in
            [(None, format!("cannot connect to {address}")), (Some(&*address), "the proxy is unreachable".to_owned())]
        {
            let Err(HttpError::Transient(text)) = get(&client(proxy, None), &url) else { panic!("{url} {proxy:?}") };
            assert!(text.starts_with(&format!("{start} (Connection refused")) && !text.contains("hunter2"), "{text}");
        }
    }
}

#[test]
fn server_without_tls_fails_permanently() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        respond(&stream, 400, &[], b"");
        let _ = stream.read_to_end(&mut Vec::new());
    });
    let error = get(&client(None, None), &url).unwrap_err();
    assert!(matches!(&error, HttpError::Permanent(text) if text.ends_with("check that it serves HTTPS")), "{error}");
}

#[test]
fn credentials_of_the_url_become_a_header() {
    let server = answering(200, b"");
    get(&client(None, None), &server.url.replace("//", "//a:%62@")).unwrap();
    let request = &server.requests()[0];
    assert_eq!(request.header("authorization"), Some("Basic YTpi"));
    assert_eq!(request.header("host"), server.url.strip_prefix("http://"));
}

#[test]
fn body_beyond_the_limit_is_refused() {
    assert_eq!(get(&client(None, None), &answering(200, b"0123456789").url).unwrap(), b"0123456789");
    let error = get(&client(None, None), &answering(200, b"0123456789a").url).unwrap_err();
    assert!(error.to_string().contains("limit of 10 bytes"), "{error}");
}

#[test]
fn connections_are_reused() {
    let (listener, connections) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(AtomicUsize::new(0)));
    let (url, counter) = (format!("http://{}", listener.local_addr().unwrap()), Arc::clone(&connections));
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            counter.fetch_add(1, Ordering::SeqCst);
            std::thread::spawn(move || {
                while Request::read(&stream).is_some() {
                    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok").unwrap();
                }
            });
        }
    });
    let client = client(None, None);
    for _ in 0..20 {
        assert_eq!(get(&client, &url).unwrap(), b"ok");
    }
    // The pool may open a second one while the first is being returned to it.
    assert!(connections.load(Ordering::SeqCst) <= 2, "{connections:?}");
}
