//! Requests about projects, accounts, tokens, keys and secrets.

use std::collections::BTreeMap;

use berth_control::admit::{
    CreateAccount, CreateProject, CreateVolume, GrantRequest, Target, UpdateAccount, UpdateProject,
};
use berth_model::credential::{FormerIssuer, Issuer, TokenPurpose};
use berth_model::project::QuotaResource;
use berth_model::testing::operator_actor;
use berth_model::{Actor, ActorRole, Bytes, Millis, Name, Sealed, Uid};
use berth_state::{Body, Cluster, Precondition};

use super::Operation;

/// A request about projects: one is created and deleted, and the quota of the default project sometimes allows no more networks.
pub(super) fn project_operation(view: &Cluster, kind: u64) -> Operation {
    let team = "team".to_owned();
    let target = |name: String| Target { name, ..Target::default() };
    let has_team = view.projects.contains_key(team.as_str());
    let default = Name::default_project();
    match kind {
        6 => Operation::CreateProject(CreateProject { name: team, ..CreateProject::default() }),
        7 => Operation::DeleteProject(target(if has_team { team } else { default.to_string() })),
        8 => {
            let networks = QuotaResource::Networks.name().to_owned();
            let is_bounded = view.projects.get(&default).is_some_and(|project| !project.quota.is_empty());
            let change = if is_bounded {
                UpdateProject { remove_quota: vec![networks], ..UpdateProject::default() }
            } else {
                UpdateProject { set_quota: BTreeMap::from([(networks, 1)]), ..UpdateProject::default() }
            };
            Operation::UpdateProject(target(default.to_string()), change)
        }
        _ => {
            let size = Bytes::mib(1).0;
            Operation::CreateVolume(CreateVolume {
                project: team,
                name: "kept".into(),
                size,
                ..CreateVolume::default()
            })
        }
    }
}

/// A request about accounts. The account that all operators use must remain, because all later requests need it.
pub(super) fn account_operation(view: &Cluster, kind: u64) -> Operation {
    let target = |name: &str| Target { name: name.to_owned(), ..Target::default() };
    let role = |name: &str| GrantRequest { role: name.to_owned(), project: String::new() };
    let (own, guest, custom_role) = (operator_actor().name, "guest", "watcher");
    let new = |name: &str, grants| {
        Operation::CreateAccount(CreateAccount { name: name.to_owned(), grants, ..CreateAccount::default() })
    };
    match kind {
        0 => Operation::WithoutAccount(Body::DeleteImage { name: Name::default_project() }),
        1 => Operation::DeleteAccount(target(&own)),
        2 => new(guest, vec![role("viewer")]),
        _ if !view.accounts.contains_key(own.as_str()) => new(&own, vec![role("cluster-admin")]),
        _ if !view.roles.contains_key(custom_role) => {
            Operation::CreateRole(custom_role.to_owned(), "vm.read".to_owned())
        }
        _ if !view.accounts.contains_key(guest) => new(guest, vec![role(custom_role)]),
        3 => Operation::UpdateRole(target(custom_role), "volume.read".to_owned()),
        4 => Operation::UpdateAccount(
            target(guest),
            UpdateAccount { add_grants: vec![role("viewer")], remove_grants: vec![role(custom_role)] },
        ),
        5 => Operation::DeleteAccount(target(guest)),
        6 => Operation::DeleteRole(target(custom_role)),
        _ => Operation::UpdateAccount(
            target(guest),
            UpdateAccount { remove_grants: vec![role(custom_role)], ..UpdateAccount::default() },
        ),
    }
}

/// A request about tokens, certificates, keys and secrets. All use the same few names, whether these objects exist or not.
pub(super) fn credential_operation(view: &Cluster, kind: u64) -> Operation {
    let parse_name = |text: &str| text.parse::<Name>().expect("the name is valid");
    let (name, secret, project, expect) =
        (parse_name("ticket"), parse_name("seed"), Name::default_project(), Precondition::default());
    let data = Sealed { key_id: "k1".to_owned(), nonce: Vec::new(), ciphertext: vec![1, 2, 3] };
    let (uid, size) = (Uid::from_bits(8), Bytes(3));
    Operation::RawCommand(match kind {
        0 => Body::CreateToken {
            uid: Uid::from_bits(7),
            name,
            secret_hash: [1; 32],
            expires_at: view.last_entry_time.plus(Millis::seconds(3600)),
            purpose: TokenPurpose::Join {
                role: ActorRole::Operator,
                name: operator_actor().name.parse().ok(),
                used_by: None,
            },
        },
        1 => Body::Join { token: name, secret_hash: [1; 32], public_key_hash: [2; 32] },
        2 => Body::DeleteToken { name, expect },
        3 => Body::EndCertificates { subject: Actor { role: ActorRole::Host, name: "gone".into() } },
        4 => Body::RetireAuthority,
        5 => {
            let former = FormerIssuer { certificate: "old".to_owned(), successor: "new".to_owned(), is_trusted: true };
            Body::ReplaceAuthority { issuer: Issuer { certificate: "new".to_owned(), key: data }, former }
        }
        6 => Body::ReplaceSealingKey { id: "k2".to_owned(), wrapped_key: data },
        7 => Body::Reseal { values: Vec::new() },
        8 => Body::ForgetSealingKey,
        9 => Body::CreateSecret { uid, project, name: secret, labels: BTreeMap::new(), size, data },
        10 => Body::UpdateSecret { uid, project, name: secret, size, data, expect },
        _ => Body::DeleteSecret { project, name: secret, expect },
    })
}
