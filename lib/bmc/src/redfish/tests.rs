use std::io::Write;
use std::net::TcpListener;
use std::sync::Mutex;

use berth_http::testing::{Request, respond};
use berth_model::failover::Bmc;
use rustls::crypto::ring::sign;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use rustls_pki_types::PrivateKeyDer;

use super::*;
use crate::{read, settings, switch};

const SECRET: &[u8] = b"root:hunter2\n";
const UUID: &str = "00112233-4455-6677-8899-aabbccddeeff";

/// A BMC with a self-signed certificate for another name. It serves until the test's process ends.
struct Mock {
    bmc: Bmc,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Mock {
    fn start(handler: impl Fn(&Request, &mut dyn Write) + Send + 'static) -> Self {
        let key = rcgen::KeyPair::generate().unwrap();
        Self::with_keys(&key, &key, handler)
    }

    fn with_keys(
        certified: &rcgen::KeyPair,
        signing: &rcgen::KeyPair,
        handler: impl Fn(&Request, &mut dyn Write) + Send + 'static,
    ) -> Self {
        let certificate = rcgen::CertificateParams::default().self_signed(certified).unwrap().der().clone();
        let fingerprint = Fingerprint::of(&certificate).to_string();
        let key = sign::any_supported_type(&PrivateKeyDer::Pkcs8(signing.serialize_der().into())).unwrap();
        let resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::new(vec![certificate], key)));
        let config = ServerConfig::builder_with_provider(berth_http::crypto_provider());
        let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let config = Arc::new(config.with_cert_resolver(resolver));

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let bmc = settings(&format!("https://{}", listener.local_addr().unwrap()), Some(&fingerprint));
        let mock = Self { bmc, requests: Arc::default() };
        let requests = Arc::clone(&mock.requests);
        std::thread::spawn(move || {
            for socket in listener.incoming().map_while(Result::ok) {
                let mut stream = StreamOwned::new(ServerConnection::new(Arc::clone(&config)).unwrap(), socket);
                let Some(mut request) = Request::read(&mut stream) else { continue };
                request.number = requests.lock().unwrap().len();
                requests.lock().unwrap().push(request.clone());
                handler(&request, &mut stream);
            }
        });
        mock
    }

    fn of(system: Value) -> Self {
        Self::start(move |request, stream| serve(&system, request, stream))
    }

    fn reset_types(&self) -> Vec<Value> {
        let requests = self.requests.lock().unwrap();
        let resets = requests.iter().filter(|request| request.method == "POST");
        resets.map(|request| serde_json::from_slice::<Value>(&request.body).unwrap()["ResetType"].take()).collect()
    }
}

fn system(power: &str, allowed: Option<&[&str]>) -> Value {
    let reset = json!({ "target": "/reset", "ResetType@Redfish.AllowableValues": allowed });
    json!({
        "@odata.type": "#ComputerSystem.v1_1_0.ComputerSystem",
        "UUID": UUID,
        "PowerState": power,
        "Actions": { "#ComputerSystem.Reset": reset },
    })
}

fn serve(system: &Value, request: &Request, stream: &mut dyn Write) {
    match (request.method.as_str(), request.target.as_str()) {
        _ if request.header("authorization") != Some("Basic cm9vdDpodW50ZXIy") => respond(stream, 401, &[], b""),
        ("GET", SYSTEMS_PATH) => respond(stream, 200, &[], br#"{"Members":[{"@odata.id":"/redfish/v1/Systems/1"}]}"#),
        ("GET", "/redfish/v1/Systems/1") => respond(stream, 200, &[], system.to_string().as_bytes()),
        ("POST", "/reset") if request.header("content-type") == Some("application/json") => {
            respond(stream, 204, &[], b"");
        }
        _ => respond(stream, 404, &[], b""),
    }
}

#[tokio::test]
async fn only_the_state_off_is_off() {
    for power in ["Off", "On", "PoweringOff", "PoweringOn", "Paused", ""] {
        let reading = read(&Mock::of(system(power, None)).bmc, SECRET).await.unwrap();
        assert_eq!(reading.is_off, power == "Off", "{power}");
        assert_eq!(reading.check_machine(Some(UUID)), Ok(()));
    }
    let mut chassis = system("Off", None);
    chassis["@odata.type"] = "#Chassis.v1_0_0.Chassis".into();
    assert_eq!(read(&Mock::of(chassis).bmc, SECRET).await, Err(Error::NotRedfish));
}

#[tokio::test]
async fn reset_type_is_a_forced_one_that_the_bmc_allows() {
    let cases: [(Option<&[&str]>, &[&str]); 3] = [
        (None, &["ForceOff", "On", "ForceRestart"]),
        (Some(&["GracefulShutdown", "PowerCycle", "ForceOn", "ForceOff"]), &["ForceOff", "ForceOn", "PowerCycle"]),
        (Some(&["GracefulShutdown", "GracefulRestart", "PushPowerButton"]), &[]),
    ];
    for (allowed, expected) in cases {
        let mock = Mock::of(system("PoweringOff", allowed));
        for action in [PowerAction::Off, PowerAction::On, PowerAction::Reset] {
            let result = switch(&mock.bmc, SECRET, action).await;
            assert_eq!(result.is_ok(), !expected.is_empty(), "{result:?}");
        }
        assert_eq!(mock.reset_types(), expected);
    }
}

#[tokio::test]
async fn machine_that_is_off_already_counts_as_switched() {
    let off = Mock::of(system("Off", None));
    assert_eq!(switch(&off.bmc, SECRET, PowerAction::Off).await, Ok(()));
    assert!(off.reset_types().is_empty());

    for (power_after_refusal, expected) in [("Off", Ok(())), ("On", Err(Error::Status(409)))] {
        let mock = Mock::start(move |request, stream| match request.number {
            0 | 1 => serve(&system("On", None), request, stream),
            2 => respond(stream, 409, &[], b""),
            _ => serve(&system(power_after_refusal, None), request, stream),
        });
        assert_eq!(switch(&mock.bmc, SECRET, PowerAction::Off).await, expected);
    }
}

#[tokio::test]
async fn several_systems_need_a_path() {
    let mut mock = Mock::start(|request, stream| match request.target.as_str() {
        SYSTEMS_PATH => respond(stream, 200, &[], br#"{"Members":[{"@odata.id":"/b"},{"@odata.id":"/a"}]}"#),
        _ => serve(&system("On", None), request, stream),
    });
    assert_eq!(switch(&mock.bmc, SECRET, PowerAction::Off).await, Err(Error::SeveralSystems("/a, /b".into())));
    mock.bmc.url += "/redfish/v1/Systems/1";
    assert_eq!(switch(&mock.bmc, SECRET, PowerAction::Off).await, Ok(()));
    assert_eq!(mock.reset_types(), ["ForceOff"]);
}

#[tokio::test]
async fn untrusted_bmc_gets_no_password_and_is_named() {
    let mock = Mock::of(system("On", None));
    let fingerprint = mock.bmc.fingerprint.clone().unwrap();
    let unpinned = read(&settings(&mock.bmc.url, None), SECRET).await;
    assert_eq!(unpinned, Err(Error::UntrustedCertificate(fingerprint.clone())));
    let replaced = read(&settings(&mock.bmc.url, Some(&"0".repeat(64))), SECRET).await;
    assert_eq!(replaced, Err(Error::OtherCertificate(fingerprint)));
    assert!(mock.requests.lock().unwrap().is_empty());
}

#[tokio::test]
async fn pinned_certificate_is_useless_without_its_key() {
    let [certified, other] = [(); 2].map(|()| rcgen::KeyPair::generate().unwrap());
    let mock = Mock::with_keys(&certified, &other, |request, stream| serve(&system("Off", None), request, stream));
    assert_eq!(read(&mock.bmc, SECRET).await, Err(Error::UnusableKey));
}

#[tokio::test]
async fn references_are_followed_only_on_the_same_server() {
    let near = Mock::start(|request, stream| match request.number {
        0 => respond(stream, 308, &["Location: /redfish/v1/Systems"], b""),
        _ => serve(&system("Off", None), request, stream),
    });
    assert!(read(&near.bmc, SECRET).await.unwrap().is_off);

    let other = Mock::of(system("On", None));
    let location = format!("Location: {}{SYSTEMS_PATH}", other.bmc.url);
    let mut far_action = system("On", None);
    far_action["Actions"]["#ComputerSystem.Reset"]["target"] = format!("{}/reset", other.bmc.url).into();
    for mock in [
        Mock::start(move |_, stream| respond(stream, 307, &[&location], b"")),
        Mock::start(|_, stream| respond(stream, 307, &["Location: /again"], b"")),
        Mock::of(far_action),
    ] {
        assert_eq!(switch(&mock.bmc, SECRET, PowerAction::Off).await, Err(Error::Redirect));
    }
}

#[tokio::test]
async fn failures_name_their_cause() {
    assert_eq!(read(&Mock::of(system("On", None)).bmc, b"root:wrong").await, Err(Error::Login));
    let mut endless = br#"{"Members":[{"@odata.id":"/a"},{"@odata.id":"/b"}]}"#.to_vec();
    endless.resize(MAX_BODY_BYTES + 1, b' ');
    for (status, body, expected) in [
        (403, Vec::new(), Error::Rights),
        (404, Vec::new(), Error::NotFound(SYSTEMS_PATH.into())),
        (503, b"hunter2".to_vec(), Error::Status(503)),
        (200, b"<html>".to_vec(), Error::NotRedfish),
        (200, b"[]".to_vec(), Error::NotRedfish),
        (200, endless, Error::NotRedfish),
    ] {
        let mock = Mock::start(move |_, stream| respond(stream, status, &[], &body));
        assert_eq!(read(&mock.bmc, SECRET).await, Err(expected));
    }
}

#[tokio::test]
async fn call_to_a_silent_bmc_ends_in_time() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let bmc = settings(&format!("https://{}", listener.local_addr().unwrap()), Some(&"0".repeat(64)));
    let call = tokio::spawn(async move { read(&bmc, SECRET).await });
    let _connection = listener.accept().await.unwrap();
    tokio::time::pause();
    let started = tokio::time::Instant::now();
    assert!(matches!(call.await.unwrap(), Err(Error::Silent | Error::Unreachable(_))));
    assert!(started.elapsed() <= crate::TIME_LIMIT);
}

#[tokio::test]
async fn check_fails_for_what_could_not_switch() {
    let graceful = Mock::of(system("On", Some(&["GracefulShutdown"])));
    assert_eq!(crate::check(&graceful.bmc, SECRET).await, Err(Error::Unsupported("ForceOff")));
    for (role, expected) in [("Operator", None), ("ReadOnly", Some(Error::ReadOnly))] {
        let mock = Mock::start(move |request, stream| match request.target.as_str() {
            super::ACCOUNTS_PATH => {
                respond(stream, 200, &[], br#"{"Members":[{"@odata.id":"/hidden"},{"@odata.id":"/own"}]}"#);
            }
            "/own" => respond(stream, 200, &[], json!({"UserName": "root", "RoleId": role}).to_string().as_bytes()),
            _ => serve(&system("On", None), request, stream),
        });
        assert_eq!(crate::check(&mock.bmc, SECRET).await.err(), expected);
        assert!(mock.reset_types().is_empty());
    }
}
