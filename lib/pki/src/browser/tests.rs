use proptest::prelude::*;

use super::*;
use crate::files::{write_private, write_public};

fn field(width: usize, content: &[u8]) -> Vec<u8> {
    [&content.len().to_be_bytes()[size_of::<usize>() - width..], content].concat()
}

fn hello(suites: &[u8], extensions: &[u8]) -> Vec<u8> {
    let body = [vec![3; 34], field(1, &[0x0a; 32]), field(2, suites), field(1, &[0]), field(2, extensions)].concat();
    [vec![22, 3, 1], field(2, &[vec![1], field(3, &body)].concat())].concat()
}

#[test]
fn browsers_are_told_from_libraries() {
    // The content of the first extension looks like the type that Firefox sends.
    let usual = [0, 10, 0, 2, 0, 34, 0, 16, 0, 0];
    assert_eq!(is_browser(&hello(&[0x13, 0x01, 0xc0, 0x0a], &usual)), Some(false));
    assert_eq!(is_browser(&hello(&[0x7a, 0x7a, 0x13, 0x01], &usual)), Some(true));
    assert_eq!(is_browser(&hello(&[0x13, 0x01], &[&usual[..], &[0, 34, 0, 0]].concat())), Some(true));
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
    fn damaged_hello_does_not_panic(at in 0_usize..90, byte: u8, length in 0_usize..100) {
        let mut damaged = hello(&[0x13, 0x01], &[0, 10, 0, 2, 0, 34, 0, 16, 0, 0]);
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
fn half_renewed_certificate_keeps_the_old_one() {
    let (dir, next) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (certificate, key) = write_certificate(dir.path(), &["old.example.com"]);
    let own = BrowserCertificate::load(&certificate, &key).unwrap();
    assert!(!own.reload().unwrap());
    let (next_certificate, next_key) = write_certificate(next.path(), &["new.example.com"]);
    std::fs::copy(next_certificate, certificate).unwrap();
    assert!(matches!(own.reload(), Err(CredentialsError::KeyMismatch(_))));
    assert!(own.has_name("old.example.com"));
    std::fs::copy(next_key, key).unwrap();
    assert!(own.reload().unwrap() && own.has_name("new.example.com"));
}
