//! The token with which the add-ons of a guest cluster call Berth, and its rotation.
//!
//! Its secret has one token in each line, the newest first. The earlier one stays valid until the add-ons run with the next.

use std::sync::Arc;

use berth_model::guest_cluster::GuestCluster;
use berth_model::{Actor, Meta, Millis, Timestamp};
use berth_state::Cluster;

use crate::admit::decrypt_secret;
use crate::ports::Seal;

const PREFIX: &str = "berth-guest.";
const ROTATION_AGE: Millis = Millis::seconds(30 * 86_400);
/// For add-ons that cannot be applied or do not start.
const MAX_OVERLAP: Millis = Millis::seconds(7 * 86_400);

/// The valid tokens of a cluster.
pub(super) struct Tokens {
    pub(super) current: String,
    earlier: Option<String>,
}

pub(super) fn new_token(cluster: &GuestCluster, random: [u128; 2], now: Timestamp) -> String {
    let (Meta { project, name, .. }, [first, second]) = (&cluster.meta, random);
    format!(
        "{PREFIX}{project}.{name}.{first:032x}{second:032x}.{}.{}",
        cluster.requests.token_generation,
        now.as_millis()
    )
}

/// Its generation, and when it was made. A token of release 0.3 has neither.
fn origin(token: &str) -> (u32, Timestamp) {
    let mut parts = token.split('.').skip(4);
    let generation = parts.next().and_then(|text| text.parse().ok());
    let millis = parts.next().and_then(|text| text.parse().ok());
    (generation.unwrap_or_default(), Timestamp::from_millis(millis.unwrap_or_default()))
}

/// The name in the certificate of the autoscaler, which is valid as long as this token. It tells nothing of the secret.
pub(super) fn autoscaler_name(cluster: &GuestCluster, token: &str) -> String {
    let (generation, made_at) = origin(token);
    format!("{}.{generation}.{}", cluster.meta.uid, made_at.as_millis())
}

impl Tokens {
    /// None until the leader has made the first.
    pub(super) fn open(view: &Cluster, cluster: &GuestCluster, seal: &dyn Seal) -> Option<Self> {
        let data = decrypt_secret(view, &cluster.meta.project, cluster.token_name().as_str(), seal).ok()?;
        let mut lines = std::str::from_utf8(&data.0).ok()?.lines().map(str::to_owned);
        Some(Self { current: lines.next()?, earlier: lines.next() })
    }

    /// The next text of the secret, if it is due. `is_in_use`: the add-ons run with the current token.
    pub(super) fn next(
        &self,
        cluster: &GuestCluster,
        is_in_use: bool,
        now: Timestamp,
        random: impl Fn() -> u128,
    ) -> Option<String> {
        let (generation, made_at) = origin(&self.current);
        let successor = || new_token(cluster, [random(), random()], now);
        // A token from a clock that was ahead must not stay for longer.
        let age = now.since(made_at).max(made_at.since(now));
        if generation != cluster.requests.token_generation {
            Some(successor())
        } else if self.earlier.is_some() {
            (is_in_use || age >= MAX_OVERLAP).then(|| self.current.clone())
        } else {
            (age >= ROTATION_AGE).then(|| format!("{}\n{}", successor(), self.current))
        }
    }

    fn valid<'a>(&'a self, cluster: &'a GuestCluster) -> impl Iterator<Item = &'a String> {
        let all = std::iter::once(&self.current).chain(&self.earlier);
        all.filter(|token| !cluster.meta.is_deleting() && origin(token).0 == cluster.requests.token_generation)
    }
}

/// The account of the guest cluster that has this token. It ends when the deletion of the cluster begins.
pub fn account_of_token(view: &Cluster, seal: &dyn Seal, token: &str) -> Option<Actor> {
    let mut parts = token.strip_prefix(PREFIX)?.split('.');
    let cluster = view.guest_cluster(&parts.next()?.parse().ok()?, &parts.next()?.parse().ok()?)?;
    let is_same = |own: &String| {
        // Takes as long wherever they differ.
        let difference = own.bytes().zip(token.bytes()).fold(0, |sum, (own, given)| sum | (own ^ given));
        own.len() == token.len() && std::hint::black_box(difference) == 0
    };
    let is_valid = Tokens::open(view, cluster, seal)?.valid(cluster).any(is_same);
    is_valid.then(|| cluster.account())
}

/// The guest cluster whose autoscaler has a certificate with this name.
pub fn cluster_of_autoscaler<'a>(view: &'a Cluster, seal: &dyn Seal, name: &str) -> Option<&'a Arc<GuestCluster>> {
    let (uid, _) = name.split_once('.')?;
    let cluster = view.guest_clusters.values().find(|cluster| cluster.meta.uid.as_str() == uid)?;
    let is_valid =
        Tokens::open(view, cluster, seal)?.valid(cluster).any(|token| autoscaler_name(cluster, token) == name);
    is_valid.then_some(cluster)
}
