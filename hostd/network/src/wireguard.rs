//! Encrypts the tunnels of networks that ask for it, through one WireGuard device for all of them.
//!
//! A host makes a new key after each boot, and only the leader tells others the public one.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use berth_model::Name;
use ipnet::Ipv6Net;

use crate::Error;
use crate::program::run_with_input;

pub(crate) const DEVICE: &str = "bw-0";
/// UDP port of WireGuard on every host.
pub const WIREGUARD_PORT: u16 = 14790;
/// The addresses of hosts inside of WireGuard.
pub(crate) const SUBNET: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::new(0xfd62, 0x6572, 0x7468, 0x7767, 0, 0, 0, 0), 64);
/// What VXLAN over IPv6 adds to a guest's packet, in bytes.
pub(crate) const TUNNEL_HEADER_BYTES: u16 = 70;

/// The address of a host inside of WireGuard. All releases must compute the same: it is the FNV-1a hash of the name.
pub(crate) fn address_of(host: &Name) -> Ipv6Addr {
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    (u128::from(SUBNET.network()) | u128::from(host.as_str().bytes().fold(0xcbf2_9ce4_8422_2325, mix))).into()
}

/// The key of this host, and what the device was last given.
#[derive(Default)]
pub(crate) struct WireGuard {
    private_key: String,
    pub(crate) public_key: String,
    /// With the index of the device.
    configured: (u32, String),
}

impl std::fmt::Debug for WireGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WireGuard").field("public_key", &self.public_key).finish_non_exhaustive()
    }
}

impl WireGuard {
    pub(crate) fn ensure_key(&mut self, key_file: &Path) -> Result<(), Error> {
        if self.public_key.is_empty() {
            self.private_key = load_or_create_key(key_file)?;
            self.public_key = wg(&["pubkey"], &self.private_key)?;
        }
        Ok(())
    }

    /// Gives the device these peers, each with its outer address and public key. Connections to the others continue.
    pub(crate) fn configure(
        &mut self,
        key_file: &Path,
        index: u32,
        peers: &BTreeMap<&Name, (IpAddr, &str)>,
    ) -> Result<(), Error> {
        self.ensure_key(key_file)?;
        let mut text = format!("[Interface]\nPrivateKey = {}\nListenPort = {WIREGUARD_PORT}\n", self.private_key);
        for (name, (address, key)) in peers.iter().filter(|(_, (_, key))| is_key(key)) {
            let (outer, inner) = (SocketAddr::new(*address, WIREGUARD_PORT), address_of(name));
            _ = write!(text, "[Peer]\nPublicKey = {key}\nEndpoint = {outer}\nAllowedIPs = {inner}/128\n");
        }
        if (self.configured.0, &self.configured.1) != (index, &text) {
            wg(&["syncconf", DEVICE, "/dev/stdin"], &text)?;
            self.configured = (index, text);
        }
        Ok(())
    }
}

/// Whether it is 32 bytes in Base64. With anything else from one host, `wg` would reject all peers.
fn is_key(text: &str) -> bool {
    let is_digit = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/".contains(byte);
    matches!(text.as_bytes(), [digits @ .., last, b'='] if digits.len() == 42
        && digits.iter().all(is_digit) && b"AEIMQUYcgkosw048".contains(last))
}

fn load_or_create_key(path: &Path) -> Result<String, Error> {
    if let Some(key) = fs::read_to_string(path).ok().filter(|key| is_key(key)) {
        return Ok(key);
    }
    let key = wg(&["genkey"], "")?;
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(key.as_bytes()))
        .map_err(|error| Error::EncryptionFailed(format!("cannot write {}: {error}", path.display())))?;
    Ok(key)
}

fn wg(arguments: &[&str], input: &str) -> Result<String, Error> {
    let output = run_with_input("wg", arguments, input);
    let output = output.map_err(|error| Error::EncryptionFailed(format!("cannot run wg: {error}")))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(Error::EncryptionFailed(text(&output.stderr))) }
}
