//! Checks passwords within a bounded share of the CPU. Wrong attempts are counted in memory, and write nothing to the log.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use berth_control::Control;
use berth_control::error::Error;
use berth_control::logins::wrong_login;
use berth_control::settings::invalid;
use berth_control::web_sessions::LoginEvidence;
use berth_login::password::{self, Secrets};
use berth_login::throttle::{Guesser, Throttle};
use berth_model::Name;
use berth_model::access::Account;
use berth_model::credential::LoginProof;
use berth_model::login::SecondFactor;
use berth_proto::status::to_status;
use berth_proto::v1;
use berth_state::logins::LoginChange;
use sha2::{Digest as _, Sha256};
use tonic::{Code, Status};

use crate::grpc::error;

const MAX_WAIT_FOR_TURN: Duration = Duration::from_secs(8);

/// Computes one hash at a time, and then rests three times as long.
#[derive(Default)]
struct Queue(Arc<tokio::sync::Mutex<()>>);

impl Queue {
    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
        let turn = tokio::time::timeout(MAX_WAIT_FOR_TURN, Arc::clone(&self.0).lock_owned()).await;
        let (turn, (sender, result)) =
            (turn.map_err(|_| slowed_down(MAX_WAIT_FOR_TURN))?, tokio::sync::oneshot::channel());
        // The thread has the turn, so that a client which hangs up does not free it.
        tokio::task::spawn_blocking(move || {
            let started = Instant::now();
            drop(sender.send(work()));
            std::thread::sleep((started.elapsed() * 3).min(Duration::from_secs(1)));
            drop(turn);
        });
        result.await.map_err(|failed| error::internal("cannot hash a password", &failed))
    }
}

#[derive(Default)]
pub(crate) struct Passwords {
    throttle: Mutex<Throttle>,
    of_strangers: Queue,
    of_known_browsers: Queue,
    of_changes: Queue,
}

fn slowed_down(wait: Duration) -> Status {
    let message = format!("there were too many attempts; try again in {} s", wait.as_secs() + 1);
    to_status(
        Code::ResourceExhausted,
        "BE-4015",
        message,
        Some("a passkey, or a browser that has logged in before, need not wait"),
    )
}

/// What proves that a browser has known the present password. Nobody gets that of an account without one.
pub(super) fn known_browser(control: &Control, account: &str) -> String {
    let view = control.applied_state();
    let set_at = view.accounts.get(account).and_then(|own| own.logins.password.as_ref()).map_or(0, |own| own.set_at.0);
    berth_pki::pin_to_text(&control.keyed_hash(Sha256::digest(format!("browser\0{account}\0{set_at}")).into()))
}

fn secrets_of(control: &Control, account: &Account) -> Option<Secrets> {
    serde_json::from_slice(&control.open_password(account)?.0).ok()
}

fn step_of(control: &Control, secret: &str, code: &str) -> Option<u64> {
    password::step_of_code(secret, code, control.now().as_millis() / 1000)
}

pub(super) fn change(
    control: &Control,
    account: &Account,
    request: &v1::SetPasswordRequest,
    hash: &str,
) -> Result<LoginChange, Error> {
    const MAX_SECRET_BYTES: usize = 128;
    let v1::SetPasswordRequest { code_secret, code, recovery_codes, .. } = request;
    let (code_secret, recovery_codes) = if code_secret.is_empty() && recovery_codes.is_empty() {
        (secrets_of(control, account).ok_or_else(|| invalid("a password needs a second factor"))?.code_secret, None)
    } else if code_secret.len() <= MAX_SECRET_BYTES && step_of(control, code_secret, code).is_some() {
        (code_secret.clone(), Some(password::recovery_hashes(recovery_codes).map_err(invalid)?))
    } else {
        return Err(invalid("the code is wrong; check the clock of the device that shows it"));
    };
    let secrets = serde_json::to_vec(&Secrets { hash: hash.to_owned(), code_secret }).expect("texts can be encoded");
    Ok(LoginChange::SetPassword { secrets: control.seal_password(account, &secrets)?, recovery_codes })
}

impl Passwords {
    fn throttle(&self) -> MutexGuard<'_, Throttle> {
        self.throttle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) async fn hash(&self, new: String) -> Result<String, Status> {
        self.of_changes.run(move || password::hash(&new)).await?.map_err(|reason| error::status(invalid(reason)))
    }

    pub(super) async fn check(
        &self,
        control: &Control,
        proof: v1::PasswordProof,
        address: IpAddr,
    ) -> Result<LoginEvidence, Status> {
        let (v1::PasswordProof { account, password: typed, code, known_browser: shown }, wrong) =
            (proof, || error::status(wrong_login()));
        let name: Name = account.trim().to_ascii_lowercase().parse().map_err(|_| wrong())?;
        let is_known = Sha256::digest(shown) == Sha256::digest(known_browser(control, name.as_str()));
        let (guessers, queue) = if is_known {
            (vec![Guesser::KnownTo(name.to_string())], &self.of_known_browsers)
        } else {
            (Guesser::stranger(address, name.as_str()), &self.of_strangers)
        };
        self.throttle().begin(&guessers, Instant::now()).map_err(slowed_down)?;
        let account = control.applied_state().accounts.get(&name).cloned();
        let secrets = account.as_ref().and_then(|account| secrets_of(control, account));
        let (hash, code_secret) = secrets.map(|Secrets { hash, code_secret }| (hash, code_secret)).unzip();
        let is_right = queue.run(move || password::is_right(&typed, hash.as_deref())).await?;
        let (account, code_secret) = account.zip(code_secret).filter(|_| is_right).ok_or_else(wrong)?;

        // Another answer would tell that the password is right.
        let of_codes = Vec::from_iter((!is_known).then(|| Guesser::WithPasswordOf(name.to_string())));
        let may_try_code = self.throttle().begin(&of_codes, Instant::now()).is_ok();
        let step = step_of(control, &code_secret, &code).filter(|_| may_try_code);
        let factor = step.map_or_else(|| SecondFactor::Recovery(password::recovery_hash(&code)), SecondFactor::Code);
        let set_at =
            account.logins.password.as_ref().filter(|_| account.logins.accepts(factor)).ok_or_else(wrong)?.set_at;
        self.throttle().forgive(&[guessers, of_codes].concat());
        Ok(LoginEvidence::Verified(name, LoginProof::Password { set_at, factor }))
    }
}
