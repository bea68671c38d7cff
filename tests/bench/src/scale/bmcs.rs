//! One Redfish server on loopback for the machines of a rack. They are off from the moment at which all were told to be, so
//! that their fences complete together.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;

use anyhow::Result;
use berth_http::testing::{Request, respond};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::json;

const SYSTEMS_PATH: &str = "/redfish/v1/Systems/";
const RESET_PATH: &str = "/Actions/ComputerSystem.Reset";

pub(super) struct Bmcs {
    port: u16,
    /// SHA-256 of the certificate, in hexadecimal.
    pub(super) fingerprint: String,
}

impl Bmcs {
    /// Serves until this process ends.
    pub(super) fn start(machines: usize) -> Result<Self> {
        let issued = rcgen::generate_simple_self_signed(["bmc".to_owned()])?;
        let certificate = issued.cert.der().clone();
        let digest = ring::digest::digest(&ring::digest::SHA256, &certificate);
        let key = PrivatePkcs8KeyDer::from(issued.signing_key.serialize_der());
        let config = ServerConfig::builder_with_provider(berth_pki::crypto_provider())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key.into())?;
        let (config, listener) = (Arc::new(config), TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?);
        let port = listener.local_addr()?.port();
        std::thread::spawn(move || serve(&listener, &config, machines));
        let digits: Vec<_> = digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        Ok(Self { port, fingerprint: digits.concat() })
    }

    pub(super) fn url(&self, machine_uuid: &str) -> String {
        format!("https://{}:{}{SYSTEMS_PATH}{machine_uuid}", Ipv4Addr::LOCALHOST, self.port)
    }
}

fn serve(listener: &TcpListener, config: &Arc<ServerConfig>, machines: usize) {
    let mut switched_off = BTreeSet::new();
    for stream in listener.incoming().flatten() {
        // One request is served at a time, so none may wait for an acknowledgement.
        let _ = stream.set_nodelay(true);
        let connection = ServerConnection::new(Arc::clone(config)).expect("the configuration is valid");
        let mut stream = StreamOwned::new(connection, stream);
        let Some(Request { target, .. }) = Request::read(&mut stream) else { continue };
        let system = target.trim_start_matches(SYSTEMS_PATH);
        if let Some(machine) = system.strip_suffix(RESET_PATH) {
            switched_off.insert(machine.to_owned());
            respond(stream, 204, &[], b"");
        } else {
            let power = if switched_off.len() == machines { "Off" } else { "On" };
            let actions = json!({ "#ComputerSystem.Reset": { "target": format!("{target}{RESET_PATH}") } });
            let body = json!({ "UUID": system, "PowerState": power, "Actions": actions });
            respond(stream, 200, &["Content-Type: application/json"], body.to_string().as_bytes());
        }
    }
}
