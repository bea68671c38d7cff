//! Challenges for passkeys. The browser carries each with a signature, so any controller can check its answer.

use berth_control::Control;
use berth_control::error::Error;
use berth_control::logins::wrong_login;
use berth_control::settings::invalid;
use berth_control::web_sessions::LoginEvidence;
use berth_login::passkey::{Challenge, id_in};
use berth_model::access::Account;
use berth_model::credential::LoginProof;
use berth_model::login::Passkey;
use berth_model::{Millis, Timestamp};
use berth_proto::v1;
use berth_state::logins::LoginChange;
use sha2::{Digest as _, Sha256};

const VALID_FOR: Millis = Millis::seconds(300);
const MAX_NAME_BYTES: usize = 64;
const MAX_ANSWER_BYTES: usize = 32 << 10;

/// `owner` is the secret of a new session, or the UID of an account.
fn signature(control: &Control, owner: &str, state: &[u8]) -> [u8; 32] {
    control.keyed_hash(Sha256::digest([b"passkey\0", owner.as_bytes(), b"\0", state].concat()).into())
}

fn sign(control: &Control, owner: &str, (challenge, options): (Challenge, String)) -> v1::PasskeyChallenge {
    let state = serde_json::to_vec(&(control.now(), challenge)).expect("plain values can be encoded");
    v1::PasskeyChallenge { options, state: [&signature(control, owner, &state)[..], &state].concat() }
}

/// With a number that no other challenge has.
fn challenge_of(control: &Control, owner: &str, answer: &v1::PasskeyAnswer) -> Option<(Challenge, u64)> {
    let (shown, state) = answer.state.split_first_chunk::<32>()?;
    // Hashes are compared, so that the time tells nothing about the right one.
    if Sha256::digest(shown) != Sha256::digest(signature(control, owner, state))
        || answer.credential.len() > MAX_ANSWER_BYTES
    {
        return None;
    }
    let (at, challenge): (Timestamp, Challenge) = serde_json::from_slice(state).ok()?;
    (control.now().distance(at) < VALID_FOR).then_some((challenge, u64::from_be_bytes(*shown.first_chunk()?)))
}

pub(super) fn parse_name(name: &str) -> Result<String, Error> {
    if name.is_empty() || name.len() > MAX_NAME_BYTES || name.contains(char::is_control) {
        return Err(invalid(format!("the name of a passkey is one line of at most {MAX_NAME_BYTES} bytes")));
    }
    Ok(name.to_owned())
}

pub(super) fn start_creation(
    control: &Control,
    account: &Account,
    origin: &str,
) -> Result<v1::PasskeyChallenge, Error> {
    let (uid, existing) =
        (account.meta.uid.as_str(), account.logins.passkeys.iter().map(|own| own.id.clone()).collect());
    Ok(sign(control, uid, Challenge::to_create(origin, uid, account.meta.name.as_str(), existing).map_err(invalid)?))
}

pub(super) fn change(
    control: &Control,
    account: &Account,
    name: &str,
    answer: &v1::PasskeyAnswer,
) -> Result<LoginChange, Error> {
    let challenge = challenge_of(control, account.meta.uid.as_str(), answer);
    let (challenge, _) = challenge.ok_or_else(|| invalid("the challenge has expired; try again"))?;
    let (id, credential) = challenge.check_creation(&answer.credential).map_err(invalid)?;
    let (name, origin) = (parse_name(name)?, challenge.origin);
    Ok(LoginChange::AddPasskey(Passkey { name, origin, id, credential, created_at: control.now() }))
}

pub(super) fn start_login(control: &Control, secret: &str, origin: &str) -> Result<v1::PasskeyChallenge, Error> {
    Ok(sign(control, secret, Challenge::to_log_in(origin).map_err(invalid)?))
}

pub(super) fn check(control: &Control, secret: &str, answer: &v1::PasskeyAnswer) -> Result<LoginEvidence, Error> {
    let view = control.applied_state();
    let (challenge, number) = challenge_of(control, secret, answer).ok_or_else(wrong_login)?;
    let (account, passkey) = id_in(&answer.credential).and_then(|id| view.passkey(&id)).ok_or_else(wrong_login)?;
    // A page at another port of the same name could get an answer too.
    if passkey.origin != challenge.origin || account.logins.used_proofs.contains(&number) {
        return Err(wrong_login());
    }
    let credential = challenge.check_login(&answer.credential, &passkey.credential).map_err(|_| wrong_login())?;
    let proof = LoginProof::Passkey { id: passkey.id.clone(), challenge: number, credential };
    Ok(LoginEvidence::Verified(account.meta.name.clone(), proof))
}
