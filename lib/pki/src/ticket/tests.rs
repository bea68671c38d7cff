use proptest::prelude::*;

use super::*;
use crate::ca::{Authority, IssuedCertificate};
use crate::validity::Validity;

/// The tests use the current time, because the certificates are valid from now.
fn now_ms() -> u64 {
    u64::try_from(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis()).unwrap()
}

fn authority(cluster: &str) -> Authority {
    Authority::generate(cluster, Validity::for_days(SystemTime::now(), 2)).unwrap()
}

fn issue(authority: &Authority, role: Role, name: &str) -> IssuedCertificate {
    let identity = Identity::new(authority.cluster(), role, name).unwrap();
    authority.issue(&identity, &[], Validity::for_days(SystemTime::now(), 1)).unwrap()
}

fn credentials(authority: &Authority, role: Role, name: &str) -> Credentials {
    Credentials::from_issued(&issue(authority, role, name)).unwrap()
}

fn ticket(nonce: u8, expires_at_ms: u64) -> Ticket {
    Ticket {
        vm_uid: "0v3mh2".into(),
        epoch: 7,
        incarnation: 1,
        right: Right::Console,
        holder: "c2".into(),
        nonce: [nonce; 16],
        expires_at_ms,
    }
}

/// A cluster, its leader, and a ticket that is valid for a minute.
struct TicketFixture {
    authority: Authority,
    leader: Credentials,
    now_ms: u64,
    ticket: Ticket,
    signed_ticket: Vec<u8>,
}

fn ticket_fixture() -> TicketFixture {
    let lab = authority("lab");
    let leader = credentials(&lab, Role::Controller, "c1");
    let now = now_ms();
    let ticket = ticket(1, now + MAX_TTL_MS);
    let bytes = sign(&leader, &ticket).unwrap();
    TicketFixture { authority: lab, leader, now_ms: now, ticket, signed_ticket: bytes }
}

fn trust(authority: &Authority) -> Trust {
    Trust::from_pem(authority.cluster(), authority.cert_pem().as_bytes()).unwrap()
}

#[test]
fn signed_ticket_is_accepted() {
    let TicketFixture { authority: lab, now_ms: now, ticket, signed_ticket: bytes, .. } = ticket_fixture();
    assert_eq!(verify(&bytes, &trust(&lab), now).unwrap(), ticket);
}

#[test]
fn expired_ticket_is_rejected_after_allowed_skew() {
    let TicketFixture { authority: lab, now_ms: now, ticket, signed_ticket: bytes, .. } = ticket_fixture();
    let at = |time| verify(&bytes, &trust(&lab), time);
    assert!(at(ticket.expires_at_ms + MAX_CLOCK_SKEW_MS).is_ok());
    assert_eq!(
        at(ticket.expires_at_ms + MAX_CLOCK_SKEW_MS + 1),
        Err(TicketError::Expired { expired_for_ms: MAX_CLOCK_SKEW_MS + 1 })
    );
    assert!(at(now - MAX_CLOCK_SKEW_MS).is_ok());
    assert_eq!(
        at(now - MAX_CLOCK_SKEW_MS - 1),
        Err(TicketError::LifetimeTooLong { remaining_ms: MAX_TTL_MS + MAX_CLOCK_SKEW_MS + 1 })
    );
}

#[test]
fn ticket_valid_for_over_a_minute_is_rejected() {
    let TicketFixture { authority: lab, leader, now_ms: now, .. } = ticket_fixture();
    for expires_at_ms in [now + 10 * MAX_TTL_MS, u64::MAX] {
        let bytes = sign(&leader, &ticket(2, expires_at_ms)).unwrap();
        assert!(matches!(verify(&bytes, &trust(&lab), now), Err(TicketError::LifetimeTooLong { .. })));
    }
    let bytes = sign(&leader, &ticket(2, 0)).unwrap();
    assert!(matches!(verify(&bytes, &trust(&lab), now), Err(TicketError::Expired { .. })));
}

#[test]
fn signer_of_another_ca_is_rejected() {
    let TicketFixture { signed_ticket: bytes, now_ms: now, .. } = ticket_fixture();
    for outsider in [authority("lab"), authority("other")] {
        assert!(matches!(
            verify(&bytes, &trust(&outsider), now),
            Err(TicketError::UntrustedSigner(TrustError::InvalidChain(_)))
        ));
    }
}

#[test]
fn ticket_of_another_cluster_is_rejected() {
    let TicketFixture { authority: lab, signed_ticket: bytes, now_ms: now, .. } = ticket_fixture();
    let other = Trust::from_pem("other", lab.cert_pem().as_bytes()).unwrap();
    assert!(matches!(verify(&bytes, &other, now), Err(TicketError::UntrustedSigner(TrustError::UnexpectedPeer(_)))));
}

#[test]
fn ticket_signed_by_another_role_is_rejected() {
    let TicketFixture { authority: lab, signed_ticket: bytes, now_ms: now, ticket, .. } = ticket_fixture();
    for role in Role::ALL.into_iter().filter(|role| *role != Role::Controller) {
        let signer = credentials(&lab, role, "c1");
        assert!(matches!(sign(&signer, &ticket), Err(TicketError::NotAController(_))), "{role}");
        // The host also rejects a ticket that was not created by `sign`.
        let forged = sign_body_as(&bytes, &signer);
        let refused = verify(&forged, &trust(&lab), now).unwrap_err();
        // Roles that only act as clients have no server certificate.
        let right = if role.is_server() {
            matches!(refused, TicketError::NotAController(_))
        } else {
            matches!(refused, TicketError::UntrustedSigner(TrustError::InvalidChain(_)))
        };
        assert!(right, "{role}: {refused}");
    }
}

/// The body of a ticket, correctly signed with the key and certificate of `signer`.
fn sign_body_as(bytes: &[u8], signer: &Credentials) -> Vec<u8> {
    let mut reader = TicketReader(&bytes[1..]);
    reader.read_block().unwrap();
    let mut forged = bytes[..bytes.len() - reader.0.len()].to_vec();
    let own = signer.current_certified_key();
    let key = own.key.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256]).unwrap();
    let signature = key.sign(&signed_bytes("lab", &forged)).unwrap();
    forged.push(1);
    push_block(&mut forged, &own.cert[0]).unwrap();
    push_block(&mut forged, &signature).unwrap();
    forged
}

#[test]
fn signature_must_match_the_certificate() {
    let TicketFixture { authority: lab, signed_ticket: bytes, now_ms: now, .. } = ticket_fixture();
    let second = credentials(&lab, Role::Controller, "c2");
    let good = sign_body_as(&bytes, &second);
    assert!(verify(&good, &trust(&lab), now).is_ok());
    // The first controller's signature under the second's certificate.
    let mut reader = TicketReader(&bytes[1..]);
    reader.read_block().unwrap();
    let head = bytes.len() - reader.0.len();
    reader.read_byte().unwrap();
    reader.read_block().unwrap();
    let mut mixed = bytes[..head].to_vec();
    mixed.push(1);
    push_block(&mut mixed, &second.current_certified_key().cert[0]).unwrap();
    push_block(&mut mixed, reader.read_block().unwrap()).unwrap();
    assert_eq!(verify(&mixed, &trust(&lab), now), Err(TicketError::InvalidSignature));
}

#[test]
fn any_flipped_bit_is_rejected() {
    let TicketFixture { authority: lab, signed_ticket: bytes, now_ms: now, .. } = ticket_fixture();
    let trust = trust(&lab);
    for position in 0..bytes.len() {
        for bit in 0..8 {
            let mut flipped = bytes.clone();
            flipped[position] ^= 1 << bit;
            assert!(verify(&flipped, &trust, now).is_err(), "byte {position}, bit {bit}");
        }
    }
}

#[test]
fn truncated_or_extended_ticket_is_rejected() {
    let TicketFixture { authority: lab, signed_ticket: bytes, now_ms: now, .. } = ticket_fixture();
    let trust = trust(&lab);
    for length in 0..bytes.len() {
        assert!(verify(&bytes[..length], &trust, now).is_err(), "{length} bytes");
    }
    let longer = [&bytes[..], &[0]].concat();
    assert_eq!(verify(&longer, &trust, now), Err(TicketError::InvalidFormat("extra bytes after its end")));
    assert_eq!(verify(&vec![1; MAX_BYTES + 1], &trust, now), Err(TicketError::InvalidFormat("too long")));
    let next_version = [&[2], &bytes[1..]].concat();
    assert_eq!(verify(&next_version, &trust, now), Err(TicketError::UnsupportedVersion(2)));
}

#[test]
fn verifier_accepts_ticket_once_and_only_from_holder() {
    let TicketFixture { authority: lab, now_ms: now, ticket, signed_ticket: bytes, .. } = ticket_fixture();
    let mut gate = TicketVerifier::new(credentials(&lab, Role::Host, "h1"));
    let bearer = |role, name| Identity::new("lab", role, name).unwrap();
    for other in [
        bearer(Role::Controller, "c1"),
        bearer(Role::Host, "c2"),
        bearer(Role::Operator, "c2"),
        Identity::new("other", Role::Controller, "c2").unwrap(),
    ] {
        assert!(matches!(gate.redeem(&bytes, &other, now), Err(TicketError::OtherHolder { .. })), "{other}");
    }
    let holder = bearer(Role::Controller, "c2");
    assert_eq!(gate.redeem(&bytes, &holder, now).unwrap(), ticket);
    assert_eq!(gate.redeem(&bytes, &holder, now), Err(TicketError::AlreadyUsed));
    assert_eq!(gate.redeem(&bytes, &holder, ticket.expires_at_ms + MAX_CLOCK_SKEW_MS), Err(TicketError::AlreadyUsed));
    let late = gate.redeem(&bytes, &holder, ticket.expires_at_ms + MAX_CLOCK_SKEW_MS + 1);
    assert!(matches!(late, Err(TicketError::Expired { .. })));
}

#[test]
fn resigned_ticket_with_same_nonce_is_rejected() {
    // ECDSA signatures can be changed into other valid ones, so the nonce counts and not the bytes.
    let TicketFixture { authority: lab, leader, now_ms: now, ticket, signed_ticket: bytes } = ticket_fixture();
    let again = sign(&leader, &ticket).unwrap();
    assert_ne!(bytes, again);
    let mut gate = TicketVerifier::new(credentials(&lab, Role::Host, "h1"));
    let holder = Identity::new("lab", Role::Controller, "c2").unwrap();
    gate.redeem(&bytes, &holder, now).unwrap();
    assert_eq!(gate.redeem(&again, &holder, now), Err(TicketError::AlreadyUsed));
}

#[test]
fn full_memory_of_used_tickets_rejects_new_ones() {
    let mut used = UsedTickets::new(3);
    for nonce in 0..3 {
        used.mark_used(&ticket(nonce, 1_000 + u64::from(nonce)), 500).unwrap();
    }
    assert_eq!(used.mark_used(&ticket(3, 2_000), 1_000 + MAX_CLOCK_SKEW_MS), Err(TicketError::TooManyTickets));
    assert_eq!(used.mark_used(&ticket(0, 1_000), 1_000 + MAX_CLOCK_SKEW_MS), Err(TicketError::AlreadyUsed));
    // The first has expired; its slot is free.
    used.mark_used(&ticket(3, 2_000), 1_001 + MAX_CLOCK_SKEW_MS).unwrap();
    assert_eq!(used.mark_used(&ticket(4, 2_000), 1_001 + MAX_CLOCK_SKEW_MS), Err(TicketError::TooManyTickets));
}

#[test]
fn invalid_texts_are_not_signed() {
    let TicketFixture { leader, ticket, .. } = ticket_fixture();
    for vm_uid in [String::new(), "v".repeat(256)] {
        assert!(matches!(sign(&leader, &Ticket { vm_uid, ..ticket.clone() }), Err(TicketError::InvalidText(_))));
    }
    assert!(matches!(sign(&leader, &Ticket { holder: "C 2".into(), ..ticket }), Err(TicketError::InvalidText(_))));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn signed_ticket_round_trips(
        vm_uid in "[a-z0-9-]{1,20}", epoch: u64, incarnation: u64, nonce: [u8; 16], holder in "[a-z0-9]{1,63}",
        right in (1_u8..=7).prop_map(|code| Right::from_code(code).unwrap()),
    ) {
        let TicketFixture { authority: lab, leader, now_ms: now, .. } = ticket_fixture();
        let ticket = Ticket { vm_uid, epoch, incarnation, right, holder, nonce, expires_at_ms: now };
        let bytes = sign(&leader, &ticket).unwrap();
        prop_assert_eq!(verify(&bytes, &trust(&lab), now).unwrap(), ticket);
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..600), versioned: bool) {
        let TicketFixture { authority: lab, now_ms: now, .. } = ticket_fixture();
        let bytes = if versioned { [vec![VERSION], bytes].concat() } else { bytes };
        prop_assert!(verify(&bytes, &trust(&lab), now).is_err());
    }
}
