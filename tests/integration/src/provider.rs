//! Runs glewlwyd, a real identity provider, and logs users in.
//!
//! It uses HTTPS with its own CA. Requests are made with curl, which is part of the same Debian packages: what a user
//! does in a browser needs only three requests.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use berth_pki::{Authority, Identity, Role, San, Validity};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::{machine, wait_until};

/// Password of all users, including the administrator in the initial database.
const PASSWORD: &str = "password";

/// A running identity provider; dropping the value stops it.
#[derive(Debug)]
pub struct IdentityProvider {
    /// Its programs and libraries, with paths as below `/`.
    files: PathBuf,
    data_dir: TempDir,
    url: String,
    _server: Child,
}

impl IdentityProvider {
    /// The only address to which it sends browsers back. Nothing connects to it.
    pub const REDIRECT_URI: &str = "https://berth.example/login/callback";

    /// Starts the provider at this address. It has only an administrator and one client, `berth`.
    ///
    /// # Panics
    /// When it does not answer.
    pub async fn start(address: &str) -> Self {
        let files = machine::identity_provider_dir();
        let folder =
            tempfile::Builder::new().prefix("berth-idp-").tempdir_in("/var/tmp").expect("/var/tmp is writable");
        let free = TcpListener::bind((address, 0)).and_then(|listener| listener.local_addr());
        let port = free.expect("this machine has the address").port();
        let url = format!("https://{address}:{port}");

        let day = Validity::for_days(SystemTime::now(), 1);
        let authority = Authority::generate("provider", day).expect("an authority");
        let identity = Identity::new("provider", Role::Controller, "provider").expect("a name");
        let issued = authority.issue(&identity, &San::for_server("provider", &format!("{address}:{port}")), day);
        issued.expect("a certificate").save(folder.path()).expect("the directory is writable");
        std::fs::copy(files.join("glewlwyd.db"), folder.path().join("glewlwyd.db"))
            .expect("the initial database exists");
        let config = configuration(&files, folder.path(), address, port, &url);
        std::fs::write(folder.path().join("glewlwyd.conf"), config).expect("the directory is writable");

        let mut server = provider_command(&files, "glewlwyd");
        server.arg("--config-file").arg(folder.path().join("glewlwyd.conf")).stdout(Stdio::null()).kill_on_drop(true);
        let server = server.spawn().expect("glewlwyd is installed");
        let provider = Self { files, data_dir: folder, url, _server: server };
        wait_until("the identity provider answers", Duration::from_secs(20), async || provider.log_in("admin").await)
            .await;
        provider.configure_oidc().await;
        provider
    }

    /// Issuer URL in its ID tokens.
    pub fn issuer(&self) -> String {
        format!("{}/api/oidc", self.url)
    }

    /// CA certificate of its HTTPS server.
    pub fn ca_certificate_path(&self) -> PathBuf {
        self.data_dir.path().join("ca.pem")
    }

    /// Enables OpenID Connect with a new RSA key, and registers the client.
    async fn configure_oidc(&self) {
        let keys = self.data_dir.path().join("keys.json");
        let mut rnbyc = provider_command(&self.files, "rnbyc");
        rnbyc.args([
            "--jwks",
            "--generate",
            "rsa2048",
            "--key-id",
            "k1",
            "--alg",
            "RS256",
            "--out-file-public",
            "/dev/null",
        ]);
        let made = rnbyc.arg("--out-file").arg(&keys).stdout(Stdio::null()).status().await;
        assert!(made.is_ok_and(|status| status.success()), "a key was created");
        let keys = std::fs::read_to_string(keys).expect("the keys were written");
        let claim =
            json!({ "name": "preferred_username", "user-property": "username", "type": "string", "mandatory": true });
        let plugin = json!({
            "module": "oidc", "name": "oidc", "display_name": "oidc", "enabled": true,
            "parameters": {
                "iss": self.issuer(), "jwks-private": keys, "jwks-show": true, "jwt-type": "rsa", "jwt-key-size": "256",
                "code-duration": 60, "refresh-token-duration": 600, "access-token-duration": 600, "allow-non-oidc": true,
                "auth-type-client-enabled": false, "auth-type-code-enabled": true, "auth-type-token-enabled": false,
                "auth-type-implicit-enabled": false, "auth-type-password-enabled": false, "auth-type-refresh-enabled": false,
                "auth-type-device-enabled": true, "device-authorization-expiration": 600, "device-authorization-interval": 1,
                "claims": [claim],
                "pkce-allowed": true, "pkce-required": true,
            },
        });
        self.send_request("admin", "POST", "mod/plugin/", Some(&plugin))
            .await
            .expect("the provider accepts the plugin");
        let client = json!({
            "client_id": "berth", "confidential": false, "authorization_type": ["device_authorization", "code"],
            "enabled": true, "redirect_uri": [Self::REDIRECT_URI],
        });
        self.send_request("admin", "POST", "client/", Some(&client)).await.expect("the provider accepts the client");
    }

    /// Creates a user.
    ///
    /// # Panics
    /// When it refuses.
    pub async fn create_user(&self, name: &str) {
        let person =
            json!({ "username": name, "password": PASSWORD, "scope": ["g_profile", "openid"], "enabled": true });
        self.send_request("admin", "POST", "user/", Some(&person)).await.expect("the provider accepts the user");
    }

    /// Opens the address that a command line has shown, logs in as this user, and grants the request.
    ///
    /// # Panics
    /// When the provider rejects it.
    pub async fn approve_login(&self, name: &str, address: &str) {
        let led = self.visit(name, address).await;
        assert!(led.contains("prompt=deviceComplete"), "{led}");
    }

    /// Like [`Self::approve_login`], for any address of the provider. Returns where the browser is sent afterwards.
    pub async fn visit(&self, name: &str, address: &str) -> String {
        self.log_in(name).await.expect("the user logs in");
        let granted = json!({ "scope": "openid" });
        self.send_request(name, "PUT", "auth/grant/berth", Some(&granted)).await.expect("the user grants the request");
        let path = address.strip_prefix(&format!("{}/api/", self.url)).expect("the address belongs to the provider");
        self.send_request(name, "GET", &format!("{path}&g_continue"), None).await.expect("the page opens")
    }

    async fn log_in(&self, name: &str) -> Result<(), String> {
        let shown = json!({ "username": name, "password": PASSWORD });
        self.send_request(name, "POST", "auth/", Some(&shown)).await.map(drop)
    }

    /// Sends a request in a user's session; returns the redirect URL.
    async fn send_request(
        &self,
        session: &str,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<String, String> {
        let cookies = self.data_dir.path().join(format!("{session}.cookies"));
        let mut curl = provider_command(&self.files, "curl");
        curl.args(["--silent", "--show-error", "--fail", "--max-time", "10", "--write-out", "%{redirect_url}"]);
        curl.args(["--output", "/dev/null", "--request", method, "--cacert"]).arg(self.ca_certificate_path());
        curl.arg("--cookie").arg(&cookies).arg("--cookie-jar").arg(&cookies);
        if let Some(body) = body {
            curl.args(["--header", "content-type: application/json", "--data", &body.to_string()]);
        }
        let output = curl.arg(format!("{}/api/{path}", self.url)).output().await.map_err(|error| error.to_string())?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }
}

/// One of its programs, started with its own dynamic loader and libraries.
fn provider_command(files: &Path, name: &str) -> Command {
    let libraries = ["lib", "usr/lib"].map(|dir| files.join(dir).join("x86_64-linux-gnu"));
    let mut command = Command::new(libraries[0].join("ld-linux-x86-64.so.2"));
    command.env_clear().arg("--library-path").arg(std::env::join_paths(&libraries).expect("no colon in the path"));
    command.arg(files.join("usr/bin").join(name));
    command
}

fn configuration(files: &Path, dir: &Path, address: &str, port: u16, url: &str) -> String {
    let (modules, dir) = (files.join("usr/lib/glewlwyd"), dir.display());
    let modules = modules.display();
    format!(
        r#"port = {port}
bind_address = "{address}"
external_url = "{url}"
login_url = "login.html"
api_prefix = "api"
log_mode = "file"
log_level = "INFO"
log_file = "{dir}/glewlwyd.log"
cookie_secure = 1
session_key = "SESSION"
admin_scope = "g_admin"
profile_scope = "g_profile"
user_module_path = "{modules}/user"
client_module_path = "{modules}/client"
user_auth_scheme_module_path = "{modules}/scheme"
plugin_module_path = "{modules}/plugin"
use_secure_connection = true
secure_connection_key_file = "{dir}/key.pem"
secure_connection_pem_file = "{dir}/cert.pem"
secure_connection_ca_file = "{dir}/ca.pem"
hash_algorithm = "SHA512"
database = {{ type = "sqlite3"; path = "{dir}/glewlwyd.db"; }};
"#
    )
}
