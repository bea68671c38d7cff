//! Bytes of logins, settings and messages.

use berth_model::access::Grant;
use berth_model::credential::{LoginProof, NewSession, ResealedValue, SealedOwner};
use berth_model::login::{Passkey, ProviderUser, SecondFactor, SingleSignOn};
use berth_model::problem::Problem;
use berth_model::settings::{Receiver, Silence};
use berth_model::testing::{NOW, name, operator_actor, vm_spec};
use berth_model::{Bytes, Millis, Sealed, Uid};

use super::assert_golden;
use crate::history::StoredObject;
use crate::logins::{LoginChange, LoginCommand};
use crate::record::{decode_batch, encode_batch, read_snapshot, write_snapshot};
use crate::settings::{DeliveryResult, SettingsCommand};
use crate::testing::{World, actor_for};
use crate::{Batch, Body, Command, Precondition};

const GOLDEN: &str = include_str!("../golden/cluster-4-settings.hex");

#[test]
fn settings_golden_bytes() {
    let (mut world, uid, admin) = (World::new(), Uid::from_bits(1), name(&operator_actor().name));
    let (vm, grant) =
        (world.add_vm(1, vm_spec(1, Bytes::mib(64))), Grant { role: name("cluster-admin"), project: None });
    world.apply_ok(Body::CreateAccount { uid, name: admin.clone(), labels: [].into(), grants: [grant.clone()].into() });
    let login =
        |account: &str, change| Body::Login(LoginCommand { account: name(account), uid, session: None, change }.into());
    let sealed = |number| Sealed { key_id: "key".into(), nonce: vec![number], ciphertext: vec![2] };
    let open = |session: &str, proof| {
        let (name, expires_at, confirmation) = (name(session), NOW.plus(Millis::seconds(60)), Some([4; 32]));
        let (address, browser) = ("a".into(), "b".into());
        Body::OpenSession {
            session: NewSession { uid, name, secret_hash: [3; 32], expires_at, proof, address, browser, confirmation }
                .into(),
        }
    };
    let passkey =
        Passkey { name: "a".into(), origin: "b".into(), id: vec![1], credential: "c".into(), created_at: NOW };
    let provider =
        SingleSignOn { issuer: "a".into(), roles: vec![("b".into(), grant.clone())], ..SingleSignOn::default() };
    let silence = Silence { kind: "a".into(), object: "b".into(), until: NOW, comment: "c".into(), author: "d".into() };
    let begun = vec![Problem { key: "a".into(), cause: "b".into(), ..Problem::default() }];
    let mut written = Vec::new();
    for body in [
        login(admin.as_str(), LoginChange::SetPassword { secrets: sealed(1), recovery_codes: Some(vec![[5; 32]]) }),
        Body::Reseal {
            values: vec![ResealedValue { of: SealedOwner::Account(admin.clone()), before: vec![1], data: sealed(2) }],
        },
        open("one", LoginProof::Password { set_at: world.cluster.revision.next(), factor: SecondFactor::Code(7) }),
        login(admin.as_str(), LoginChange::AddPasskey(passkey)),
        open("two", LoginProof::Passkey { id: vec![1], challenge: 8, credential: "d".into() }),
        login("bo", LoginChange::FollowProvider(ProviderUser { subject: "a".into(), grants: [grant].into() })),
        SettingsCommand::SetSingleSignOn(Some(provider.into())).into(),
        SettingsCommand::PutReceiver {
            name: name("ops"),
            receiver: Receiver { url: "a".into(), ..Receiver::default() },
        }
        .into(),
        SettingsCommand::PutSilence(silence).into(),
        SettingsCommand::NoteProblems { message: uid, begun, ended: vec!["c".into()] }.into(),
        SettingsCommand::NoteDelivery { receiver: name("ops"), result: DeliveryResult::Failed("a".into()) }.into(),
        Body::SetNotes { vm, notes: "a".into(), expect: Precondition::default() },
    ] {
        assert_eq!(body.required_cluster_version(), 4);
        world.apply_ok(body.clone());
        let (label, actor) = (format!("{}-{}", body.name(), written.len()), actor_for(&world.cluster, &body));
        let batch = Batch { proposed_at: NOW, commands: vec![Command { request: None, actor, body }] };
        let bytes = encode_batch(&batch).unwrap();
        assert_eq!(decode_batch(&bytes).unwrap(), batch);
        written.push((label, bytes));
    }
    world.apply_rejected(open("again", LoginProof::Passkey { id: vec![1], challenge: 8, credential: "d".into() }));
    let cluster = &world.cluster;
    assert!(cluster.sealed_values().any(|(_, value)| *value == sealed(2)));
    let objects = [
        ("account", StoredObject::Account(cluster.accounts[&admin].as_ref().clone().into())),
        ("session", StoredObject::Token(cluster.tokens["one"].as_ref().clone().into())),
        ("settings", StoredObject::Settings(cluster.settings.as_deref().unwrap().clone().into())),
        ("notifications", StoredObject::Notifications(cluster.notifications.as_deref().unwrap().clone().into())),
    ];
    written.extend(objects.map(|(label, object)| (label.to_owned(), object.encode())));
    assert_golden("cluster-4-settings.hex", GOLDEN, &written);
    let mut snapshot = Vec::new();
    write_snapshot(cluster, &mut snapshot).unwrap();
    assert_eq!(read_snapshot(&mut &snapshot[..]).unwrap(), *cluster);
}
