//! Tickets: the leader's signed permission for a controller to open one stream to one VM on its host, within a minute.
//! A host reads an image or a disk from another host in the same way.
//!
//! A host has no table of rights; it trusts the leader. A ticket contains the placement (VM, epoch, incarnation), the
//! right, and the controller that may use it. It is signed with the leader's certificate key and includes that
//! certificate, so a host needs only the cluster's CA to verify it. A stolen ticket is useless: it is bound to the
//! holder's certificate and opens one stream, once, within a minute.
//!
//! The format; all numbers are big-endian:
//!
//! ```text
//! version 1 (u8) · body length (u16) · body · certificates (u8), each: length (u16) · DER · signature length (u16) · ASN.1 ECDSA
//! body: epoch (u64) · incarnation (u64) · expires_at_ms (u64) · right (u8) · nonce (16) · vm_uid: length (u8), text · holder: likewise
//! ```
//!
//! The signature covers the context string `berth ticket`, the cluster ID and everything before the certificates.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use ring::rand::{SecureRandom, SystemRandom};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rustls::SignatureScheme;
use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::identity::{Identity, Role, validate_name};
use crate::tls::Credentials;
use crate::trust::{Trust, TrustError};

/// Maximum remaining lifetime of a ticket, in milliseconds.
pub const MAX_TTL_MS: u64 = 60_000;

/// Accepted difference between the clocks of signer and host, in milliseconds.
pub const MAX_CLOCK_SKEW_MS: u64 = 5_000;

/// Maximum size of a ticket in bytes: a few certificates and a body of at most 300 bytes.
pub const MAX_BYTES: usize = 16 * 1024;

const VERSION: u8 = 1;
const CONTEXT: &[u8] = b"berth ticket\0";
const MAX_CHAIN_LENGTH: usize = 4;

#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum TicketError {
    /// The bytes are not a ticket.
    #[error("invalid ticket: {0}")]
    InvalidFormat(&'static str),
    #[error("unknown ticket version {0}; upgrade this program")]
    UnsupportedVersion(u8),
    /// The VM UID or the name of the holder cannot be written into a ticket.
    #[error("invalid VM UID or controller name for a ticket: {0:?}")]
    InvalidText(String),
    /// The signer does not belong to this cluster.
    #[error("the ticket's signer is not trusted: {0}")]
    UntrustedSigner(#[from] TrustError),
    /// The signer is not a controller.
    #[error("the ticket was signed by {0}, but only controllers may sign tickets")]
    NotAController(Identity),
    /// The ticket was modified, or signed with another key than that of its certificate.
    #[error("the ticket's signature is invalid")]
    InvalidSignature,
    #[error("the ticket expired {expired_for_ms} ms ago; request a new one")]
    Expired {
        /// Milliseconds since it expired.
        expired_for_ms: u64,
    },
    /// It is valid for longer than any ticket may be: the clocks differ, or the signer made an error.
    #[error(
        "the ticket is valid for another {remaining_ms} ms, longer than allowed; compare the clocks of controllers and hosts"
    )]
    LifetimeTooLong {
        /// Remaining lifetime in milliseconds.
        remaining_ms: u64,
    },
    /// Another peer than its holder presented it.
    #[error("the ticket was issued to {holder:?}, but {bearer} presented it")]
    OtherHolder {
        /// Name of the controller or host that it was issued to.
        holder: String,
        /// Identity of the peer that presented it.
        bearer: Identity,
    },
    #[error("the ticket was used before; request a new one")]
    AlreadyUsed,
    /// More tickets were used within a minute than the host can remember.
    #[error("too many tickets within one minute; try again shortly")]
    TooManyTickets,
    /// The ticket cannot be signed with the key of these credentials.
    #[error("cannot sign the ticket: {0}")]
    CannotSign(String),
}

/// What the holder of a ticket may do, once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Right {
    /// Read and write the serial console.
    Console,
    /// Read the serial console.
    ConsoleRead,
    /// Use the graphical console.
    Vnc,
    /// Connect to one port of the guest.
    Port,
    /// Query the guest agent, freeze and thaw the guest's file systems, restart the guest, or set its clock.
    Agent,
    /// Run a program in the guest.
    Exec,
    Screenshot,
    /// For a host: read the image whose digest is in place of the VM UID.
    ReadImage,
    /// For a host: read the disk whose `<pool UID>/<file ID>` is in place of the VM UID.
    ReadDisk,
}

impl Right {
    /// Who may hold a ticket with this right. A host and a controller can have the same name.
    fn holder_role(self) -> Role {
        match self {
            Self::Console
            | Self::ConsoleRead
            | Self::Vnc
            | Self::Port
            | Self::Agent
            | Self::Exec
            | Self::Screenshot => Role::Controller,
            Self::ReadImage | Self::ReadDisk => Role::Host,
        }
    }

    fn code(self) -> u8 {
        match self {
            Self::Console => 1,
            Self::ConsoleRead => 2,
            Self::Vnc => 3,
            Self::Port => 4,
            Self::Agent => 5,
            Self::Exec => 6,
            Self::Screenshot => 7,
            Self::ReadImage => 8,
            Self::ReadDisk => 9,
        }
    }

    fn from_code(code: u8) -> Option<Self> {
        match code {
            1 => Some(Self::Console),
            2 => Some(Self::ConsoleRead),
            3 => Some(Self::Vnc),
            4 => Some(Self::Port),
            5 => Some(Self::Agent),
            6 => Some(Self::Exec),
            7 => Some(Self::Screenshot),
            8 => Some(Self::ReadImage),
            9 => Some(Self::ReadDisk),
            _ => None,
        }
    }
}

impl std::fmt::Display for Right {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Console => "the console",
            Self::ConsoleRead => "reading the console",
            Self::Vnc => "the graphical console",
            Self::Port => "a port",
            Self::Agent => "the guest agent",
            Self::Exec => "running programs",
            Self::Screenshot => "a screenshot",
            Self::ReadImage => "reading an image",
            Self::ReadDisk => "reading a disk",
        })
    }
}

/// Permission for one stream to a VM, or for one operation on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ticket {
    /// UID of the VM: 1 to 255 bytes.
    pub vm_uid: String,
    /// Epoch of the VM's placement.
    pub epoch: u64,
    /// Incarnation of the cluster.
    pub incarnation: u64,
    pub right: Right,
    /// Name of the controller or host that may use it.
    pub holder: String,
    /// Random; makes sure that the ticket is used only once.
    pub nonce: [u8; 16],
    /// Expiry time in milliseconds since 1970; at most [`MAX_TTL_MS`] from now.
    pub expires_at_ms: u64,
}

/// Returns a random nonce for a ticket.
pub fn fresh_nonce() -> Result<[u8; 16], TicketError> {
    let mut nonce = [0; 16];
    SystemRandom::new()
        .fill(&mut nonce)
        .map_err(|_| TicketError::CannotSign("the system returned no random bytes".into()))?;
    Ok(nonce)
}

/// Encodes `ticket` and signs it with the key of `signer`, which must be a controller's P-256 key.
pub fn sign(signer: &Credentials, ticket: &Ticket) -> Result<Vec<u8>, TicketError> {
    if signer.identity().role() != Role::Controller {
        return Err(TicketError::NotAController(signer.identity().clone()));
    }
    if ticket.vm_uid.is_empty() || ticket.vm_uid.len() > 255 {
        return Err(TicketError::InvalidText(ticket.vm_uid.clone()));
    }
    validate_name(&ticket.holder).map_err(|_| TicketError::InvalidText(ticket.holder.clone()))?;

    let mut body = Vec::with_capacity(128);
    body.extend_from_slice(&ticket.epoch.to_be_bytes());
    body.extend_from_slice(&ticket.incarnation.to_be_bytes());
    body.extend_from_slice(&ticket.expires_at_ms.to_be_bytes());
    body.push(ticket.right.code());
    body.extend_from_slice(&ticket.nonce);
    for text in [&ticket.vm_uid, &ticket.holder] {
        body.push(u8::try_from(text.len()).expect("both texts have at most 255 bytes"));
        body.extend_from_slice(text.as_bytes());
    }
    let mut bytes = vec![VERSION];
    push_block(&mut bytes, &body)?;

    let own = signer.current_certified_key();
    let key = own
        .key
        .choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256])
        .ok_or_else(|| TicketError::CannotSign("the key is not an ECDSA P-256 key".into()))?;
    let signature = key
        .sign(&signed_bytes(signer.identity().cluster(), &bytes))
        .map_err(|error| TicketError::CannotSign(error.to_string()))?;
    if own.cert.len() > MAX_CHAIN_LENGTH {
        return Err(TicketError::CannotSign("the certificate chain is too long".into()));
    }
    bytes.push(u8::try_from(own.cert.len()).expect("the chain has at most 4 certificates"));
    for certificate in &own.cert {
        push_block(&mut bytes, certificate)?;
    }
    push_block(&mut bytes, &signature)?;
    if bytes.len() > MAX_BYTES {
        return Err(TicketError::CannotSign("the certificate chain is too long".into()));
    }
    Ok(bytes)
}

/// Decodes a ticket. Fails if it was not signed by a controller of `trust`'s cluster, or has expired at `now_ms`
/// (milliseconds since 1970).
///
/// This does not check who presents the ticket or whether it was used before; hosts use a [`TicketVerifier`].
pub fn verify(bytes: &[u8], trust: &Trust, now_ms: u64) -> Result<Ticket, TicketError> {
    if bytes.len() > MAX_BYTES {
        return Err(TicketError::InvalidFormat("too long"));
    }
    let mut reader = TicketReader(bytes);
    let version = reader.read_byte()?;
    if version != VERSION {
        return Err(TicketError::UnsupportedVersion(version));
    }
    let body = reader.read_block()?;
    let covered = signed_bytes(trust.cluster(), &bytes[..bytes.len() - reader.0.len()]);
    let count = usize::from(reader.read_byte()?);
    if !(1..=MAX_CHAIN_LENGTH).contains(&count) {
        return Err(TicketError::InvalidFormat("unexpected number of certificates"));
    }
    let chain: Vec<_> =
        (0..count).map(|_| Ok(CertificateDer::from(reader.read_block()?))).collect::<Result<_, TicketError>>()?;
    let signature = reader.read_block()?;
    reader.expect_end()?;

    let now = SystemTime::UNIX_EPOCH + Duration::from_millis(now_ms.min(i64::MAX as u64));
    let signer = trust.verify_server(&chain, now)?;
    if signer.role() != Role::Controller {
        return Err(TicketError::NotAController(signer));
    }
    let (_, certificate) = X509Certificate::from_der(&chain[0]).map_err(|_| TicketError::InvalidSignature)?;
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &certificate.public_key().subject_public_key.data)
        .verify(&covered, signature)
        .map_err(|_| TicketError::InvalidSignature)?;

    let ticket = parse_body(body)?;
    if ticket.expires_at_ms.saturating_add(MAX_CLOCK_SKEW_MS) < now_ms {
        return Err(TicketError::Expired { expired_for_ms: now_ms - ticket.expires_at_ms });
    }
    let left_ms = ticket.expires_at_ms.saturating_sub(now_ms);
    if left_ms > MAX_TTL_MS + MAX_CLOCK_SKEW_MS {
        return Err(TicketError::LifetimeTooLong { remaining_ms: left_ms });
    }
    Ok(ticket)
}

fn signed_bytes(cluster: &str, head: &[u8]) -> Vec<u8> {
    [CONTEXT, cluster.as_bytes(), b"\0", head].concat()
}

fn parse_body(body: &[u8]) -> Result<Ticket, TicketError> {
    let mut reader = TicketReader(body);
    let epoch = reader.read_u64()?;
    let incarnation = reader.read_u64()?;
    let expires_at_ms = reader.read_u64()?;
    let right = Right::from_code(reader.read_byte()?).ok_or(TicketError::InvalidFormat("unknown right"))?;
    let nonce = reader.read_array()?;
    let vm_uid = reader.read_text()?;
    let holder = reader.read_text()?;
    reader.expect_end()?;
    Ok(Ticket { vm_uid, epoch, incarnation, right, holder, nonce, expires_at_ms })
}

fn push_block(bytes: &mut Vec<u8>, block: &[u8]) -> Result<(), TicketError> {
    let length = u16::try_from(block.len()).map_err(|_| TicketError::InvalidFormat("a part of it is too long"))?;
    bytes.extend_from_slice(&length.to_be_bytes());
    bytes.extend_from_slice(block);
    Ok(())
}

/// The bytes that are still to be read.
struct TicketReader<'a>(&'a [u8]);

impl<'a> TicketReader<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], TicketError> {
        let (taken, rest) = self.0.split_at_checked(length).ok_or(TicketError::InvalidFormat("too short"))?;
        self.0 = rest;
        Ok(taken)
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], TicketError> {
        Ok(self.take(N)?.try_into().expect("exactly N bytes were taken"))
    }

    fn read_byte(&mut self) -> Result<u8, TicketError> {
        self.read_array::<1>().map(|[byte]| byte)
    }

    fn read_u64(&mut self) -> Result<u64, TicketError> {
        self.read_array().map(u64::from_be_bytes)
    }

    fn read_block(&mut self) -> Result<&'a [u8], TicketError> {
        let length = u16::from_be_bytes(self.read_array()?);
        self.take(length.into())
    }

    fn read_text(&mut self) -> Result<String, TicketError> {
        let length = self.read_byte()?;
        let text = std::str::from_utf8(self.take(length.into())?)
            .map_err(|_| TicketError::InvalidFormat("text that is not UTF-8"))?;
        if text.is_empty() { Err(TicketError::InvalidFormat("empty text")) } else { Ok(text.into()) }
    }

    fn expect_end(&self) -> Result<(), TicketError> {
        if self.0.is_empty() { Ok(()) } else { Err(TicketError::InvalidFormat("extra bytes after its end")) }
    }
}

/// The nonces of tickets that were used and have not expired.
///
/// The size is limited: if it is full of valid tickets, it rejects further ones and does not forget any.
#[derive(Debug)]
pub struct UsedTickets {
    /// Expiry times by nonce.
    expiry_by_nonce: BTreeMap<[u8; 16], u64>,
    capacity: usize,
}

impl UsedTickets {
    /// Remembers at most `capacity` tickets.
    pub fn new(capacity: usize) -> Self {
        Self { expiry_by_nonce: BTreeMap::new(), capacity }
    }

    /// Marks a verified ticket as used; fails if it was used before.
    pub fn mark_used(&mut self, ticket: &Ticket, now_ms: u64) -> Result<(), TicketError> {
        if self.expiry_by_nonce.contains_key(&ticket.nonce) {
            return Err(TicketError::AlreadyUsed);
        }
        if self.expiry_by_nonce.len() >= self.capacity {
            self.expiry_by_nonce.retain(|_, expires_at_ms| expires_at_ms.saturating_add(MAX_CLOCK_SKEW_MS) >= now_ms);
            if self.expiry_by_nonce.len() >= self.capacity {
                return Err(TicketError::TooManyTickets);
            }
        }
        self.expiry_by_nonce.insert(ticket.nonce, ticket.expires_at_ms);
        Ok(())
    }
}

/// How many used tickets a host remembers: enough for 68 new streams per second during a ticket's lifetime, in less
/// than a megabyte.
const MAX_USED_TICKETS: usize = 4_096;

/// A host's complete check of tickets: signature, time, holder and single use.
///
/// The used tickets are forgotten when the host's daemon restarts. For up to a minute after that, the holder of a used
/// ticket, and only the holder, could use it a second time.
#[derive(Debug)]
pub struct TicketVerifier {
    credentials: Credentials,
    used_tickets: UsedTickets,
}

impl TicketVerifier {
    /// Accepts tickets from controllers of these credentials' cluster, always with the current CA certificates.
    pub fn new(credentials: Credentials) -> Self {
        Self { credentials, used_tickets: UsedTickets::new(MAX_USED_TICKETS) }
    }

    /// Decodes the ticket in `bytes` and marks it as used. Fails if `bearer`, the peer of the TLS connection, may not
    /// use it now.
    ///
    /// The caller must still compare VM, epoch, incarnation and right with the request.
    pub fn redeem(&mut self, bytes: &[u8], bearer: &Identity, now_ms: u64) -> Result<Ticket, TicketError> {
        let trust: Arc<Trust> = self.credentials.trust();
        let ticket = verify(bytes, &trust, now_ms)?;
        let is_valid_bearer = bearer.cluster() == trust.cluster()
            && bearer.role() == ticket.right.holder_role()
            && bearer.name() == ticket.holder;
        if !is_valid_bearer {
            return Err(TicketError::OtherHolder { holder: ticket.holder, bearer: bearer.clone() });
        }
        self.used_tickets.mark_used(&ticket, now_ms)?;
        Ok(ticket)
    }
}

#[cfg(test)]
mod tests;
