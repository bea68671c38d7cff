use proptest::prelude::*;

use super::*;
use crate::files::{write_private, write_public};

/// The first records that Chromium 156, Firefox 153, curl and Node.js 20 have sent to `localhost`.
const CHROMIUM: &[u8] = include_bytes!("testdata/chromium.bin");
const FIREFOX: &[u8] = include_bytes!("testdata/firefox.bin");
const CURL: &[u8] = include_bytes!("testdata/curl.bin");
const NODE: &[u8] = include_bytes!("testdata/node.bin");

#[tokio::test]
async fn browsers_are_told_from_libraries() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    for (hello, expected) in [(CHROMIUM, true), (FIREFOX, true), (CURL, false), (NODE, false)] {
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut server = listener.accept().await.unwrap().0;
        client.write_all(hello).await.unwrap();
        assert_eq!(read_hello(&mut server).await.unwrap().1, expected);
    }
}

#[test]
fn own_clients_are_no_browsers() {
    let name = ServerName::try_from("controller").unwrap();
    let mut client = rustls::ClientConnection::new(crate::pinned_client_config([0; 32]), name).unwrap();
    let mut sent = Vec::new();
    client.write_tls(&mut sent).unwrap();
    assert_eq!(is_browser(&sent), Some(false));
}

proptest! {
    #[test]
    fn damaged_hello_does_not_panic(at in 0_usize..200, byte: u8, length in 0..2 * FIREFOX.len()) {
        let mut damaged = FIREFOX.to_vec();
        damaged[at] = byte;
        damaged.truncate(length);
        is_browser(&damaged);
    }
}

/// Writes a certificate as Windows saves it, and its key.
fn write_certificate(dir: &Path, names: &[&str]) -> (PathBuf, PathBuf) {
    let names: Vec<_> = names.iter().map(ToString::to_string).collect();
    let made = rcgen::generate_simple_self_signed(names).unwrap();
    let (certificate, key) = (dir.join("cert.pem"), dir.join("key.pem"));
    let pem = format!("\u{feff}{}", made.cert.pem().replace('\n', "\r\n"));
    write_public(&certificate, pem.as_bytes()).unwrap();
    write_private(&key, made.signing_key.serialize_pem().as_bytes()).unwrap();
    (certificate, key)
}

#[test]
fn own_certificate_is_chosen_only_for_its_names() {
    let dir = tempfile::tempdir().unwrap();
    let (certificate, key) = write_certificate(dir.path(), &["*.example.com", "192.0.2.1"]);
    let own = BrowserCertificate::load(&certificate, &key).unwrap();
    let config = BrowserConfig::new(Arc::new(rustls::server::ResolvesServerCertUsingSni::new()), Some(own));
    let is_own = |name, local: &str| !Arc::ptr_eq(&config.choose(name, local.parse().unwrap()), &config.cluster);
    assert!(is_own(Some("berth.example.com"), "192.0.2.9") && is_own(None, "::ffff:192.0.2.1"));
    assert!(!is_own(Some("berth.example.org"), "192.0.2.1") && !is_own(None, "192.0.2.9"));
}

#[test]
fn chain_is_read_however_it_was_joined_and_saved() {
    let [server, issuer] =
        ["berth.example.com", "issuer"].map(|name| rcgen::generate_simple_self_signed([name.to_owned()]).unwrap());
    let (own, other) = (server.cert.pem(), issuer.cert.pem());
    let utf16 = |text: &str| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    let dir = tempfile::tempdir().unwrap();
    let (certificate, key) = (dir.path().join("cert.pem"), dir.path().join("key.pem"));
    write_private(&key, &utf16(&server.signing_key.serialize_pem())).unwrap();
    for saved in [
        format!("{other}{own}").into_bytes(),
        format!("\u{feff}{own}\u{feff}{other}").into_bytes(),
        format!("{}{other}", own.trim_end()).into_bytes(),
        utf16(&format!("{own}{other}").replace('\n', "\r\n")),
    ] {
        write_public(&certificate, &saved).unwrap();
        let chain = LoadedCertificate::read(&certificate, &key).unwrap().chain;
        assert_eq!(chain, [server.cert.der().clone(), issuer.cert.der().clone()]);
    }
}

#[test]
fn half_renewed_certificate_keeps_the_old_one() {
    let (dir, next) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (certificate, key) = write_certificate(dir.path(), &["old.example.com"]);
    let own = BrowserCertificate::load(&certificate, &key).unwrap();
    assert!(!own.reload().unwrap());
    let (next_certificate, next_key) = write_certificate(next.path(), &["new.example.com"]);
    std::fs::copy(next_certificate, certificate).unwrap();
    assert!(own.reload().unwrap_err().to_string().contains("no certificate in"));
    assert!(own.has_name("old.example.com"));
    std::fs::copy(next_key, key).unwrap();
    assert!(own.reload().unwrap() && own.has_name("new.example.com"));
}
