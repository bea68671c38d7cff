//! Admission of the settings of failover, and of BMCs.

use berth_model::failover::{Bmc, CapacityReserve, FailoverMode, FailoverSettings, OutageSettings};
use berth_model::{Millis, Revision};
use berth_state::failover::FailoverCommand;
use berth_state::{Body, Cluster, Precondition};

use super::find::Target;
use super::host::{HostTarget, find_host};
use super::import::parse_secret;
use crate::error::Error;

/// Request to change the settings of failover; not validated. Unset fields stay as they are.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct UpdateFailover {
    pub mode: Option<FailoverMode>,
    pub lease: Option<Millis>,
    /// 0 means half of the hosts.
    pub max_fenced: Option<u32>,
    pub reserve: Option<CapacityReserve>,
    /// 0: it follows the lease.
    pub bmc_wait: Option<Millis>,
    pub boot_time: Option<Millis>,
    pub powers_on: Option<bool>,
    /// 0: until the pool returns.
    pub pool_wait: Option<Millis>,
}

/// Request to set the BMC of a host; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SetBmc {
    pub url: String,
    /// `PROJECT/NAME`, or `NAME` in the default project.
    pub secret: String,
    /// Fingerprint of the BMC's certificate; empty if it has none to compare.
    pub fingerprint: String,
}

/// Of `target`, only the preconditions count.
pub fn update_failover(view: &Cluster, target: &Target, request: UpdateFailover) -> Result<Body, Error> {
    if request == UpdateFailover::default() {
        return Err(Error::invalid("BE-1012", "the request names no setting to change"));
    }
    let meta = view.mobility.settings.as_ref().map(|settings| &settings.meta);
    if let Some(meta) = meta {
        target.check_uid("settings object", meta)?;
    }
    let UpdateFailover { mode, lease, max_fenced, reserve, bmc_wait, boot_time, powers_on, pool_wait } = request;
    let (before, unless_zero) = (view.failover_settings(), |time: Millis| (time.0 > 0).then_some(time));
    let settings = FailoverSettings {
        mode: mode.unwrap_or(before.mode),
        lease: lease.unwrap_or(before.lease),
        max_fenced: max_fenced.map_or(before.max_fenced, |limit| (limit > 0).then_some(limit)),
        reserve: reserve.unwrap_or(before.reserve),
        outages: OutageSettings {
            bmc_wait: bmc_wait.map_or(before.outages.bmc_wait, unless_zero),
            boot_time: boot_time.or(before.outages.boot_time),
            powers_on: powers_on.unwrap_or(before.outages.powers_on),
            pool_wait: pool_wait.map_or(before.outages.pool_wait, unless_zero),
        },
    };
    // The command contains all settings, so it must not undo a change that was made meanwhile.
    let read_at = meta.map_or_default(|meta| meta.revision);
    let expect = Precondition { revision: Some(target.expected_revision.map_or(read_at, Revision)) };
    Ok(FailoverCommand::Configure { settings, expect }.into())
}

pub fn suspend_failover(duration: Millis) -> Result<Body, Error> {
    if duration == Millis(0) {
        return Err(Error::invalid("BE-1012", "duration_ms is missing"));
    }
    Ok(FailoverCommand::Suspend { duration: Some(duration) }.into())
}

/// `check` knows the protocols of BMCs, and says what is wrong with the URL or the fingerprint.
pub fn set_bmc(
    view: &Cluster,
    target: &HostTarget,
    request: &SetBmc,
    check: impl Fn(&Bmc) -> Result<(), String>,
) -> Result<Body, Error> {
    let host = find_host(view, target)?.uid();
    let SetBmc { url, secret, fingerprint } = request;
    let secret = parse_secret(view, secret)?.ok_or_else(|| {
        Error::invalid("BE-1012", "secret is missing").hint("store USER:PASSWORD with 'berth secret create'")
    })?;
    // Browsers and OpenSSL show fingerprints in upper case, with colons.
    let fingerprint = (!fingerprint.is_empty()).then(|| fingerprint.replace(':', "").to_ascii_lowercase());
    let bmc = Bmc { url: url.trim().to_owned(), secret, fingerprint };
    check(&bmc).map_err(|reason| Error::invalid("BE-1007", format!("the BMC cannot be used: {reason}")))?;
    Ok(FailoverCommand::SetBmc { host, bmc: Some(bmc), expect: target.precondition() }.into())
}

pub fn remove_bmc(view: &Cluster, target: &HostTarget) -> Result<Body, Error> {
    Ok(FailoverCommand::SetBmc { host: find_host(view, target)?.uid(), bmc: None, expect: target.precondition() }
        .into())
}
