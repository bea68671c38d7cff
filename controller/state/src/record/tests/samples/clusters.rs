//! States with one object of each kind of release 0.1.

use super::answers::every_answer;
use super::*;

/// A state with one complete object of each kind. It is built without commands, because they cannot set every field
/// yet.
pub(crate) fn cluster_with_all_objects() -> Cluster {
    let mut cluster = Cluster {
        info: Some(ClusterInfo { id: cluster_id(), incarnation: Incarnation(2), version: 1, created_at: NOW }),
        last_entry_time: NOW,
        ..Cluster::default()
    };
    let changes = &mut Vec::new();
    let mut meta = testing::meta(vm_uid(1).0, "web-1");
    meta.labels = single_entry_map("tier", "web");
    meta.annotations = single_entry_map("note", "a b");
    meta.finalizers = vec!["example.org/hold".into()];
    meta.owners = vec![OwnerRef { kind: "Pool".into(), name: name("web"), uid: vm_uid(40).0 }];
    meta.deleted_at = Some(Timestamp::from_millis(NOW.as_millis() + 1));
    let assignment = Assignment { host: host_uid(1), epoch: Epoch(1), resources: resources(), at: NOW };
    let nic = Nic { index: 1, network: network().uid(), address: desired_nic().address };
    let placed = Vm {
        meta,
        spec: spec(),
        restart_count: 3,
        power: Power { off: true, forced: false, paused: true, resume_count: 300, reset_count: 4 },
        nics: vec![nic],
        plug_count: 300,
        detaching: vec![DetachingDevice::Disk(volume_uid(3)), DetachingDevice::Nic(Nic { index: 2, ..nic })],
        assignment: Some(assignment),
        unplaced: None,
        observed: Some(rich_observed()),
        protected_since: berth_model::Revision(0),
        evicted_run: None,
        hold: None,
    };
    let refusals = vec![(name("h1"), "is cordoned".into())];
    let unplaced = Some(Unplaced { since: NOW, hosts: 1, refusals });
    let waiting = Vm { unplaced, ..testing::vm(2, vm_spec(1, Bytes::mib(64))) };
    cluster.put_network(changes, network());
    cluster.put_next_address(network().uid(), "10.128.48.3".parse().unwrap());
    cluster.reserved_subnets.push_back("10.0.0.0/24".parse().unwrap());
    cluster.put_vm(changes, |_| placed);
    cluster.put_vm(changes, |_| waiting);
    let reported = report();
    let mut host = testing::host(1, reported.inventory.unwrap());
    host.spec = HostSpec {
        cordoned: true,
        cordoned_by: std::collections::BTreeSet::new(),
        zone: Some(name("a")),
        rack: Some(name("r1")),
        groups: [name("fast")].into(),
        taints: taints().into(),
        overcommit: Overcommit { cpu_percent: OvercommitPercent(300), memory_percent: OvercommitPercent(110) },
    };
    let stamp = Stamp { incarnation: Incarnation(1), epoch: Epoch(9) };
    let volumes = vec![volume_uid(4)];
    host.evictions =
        vec![Eviction { vm: vm_uid(60), stamp, resources: resources(), volumes, with_disk: true, has_ended: false }];
    host.awaiting_report_since = Some(NOW);
    host.liveness = Liveness::Suspect;
    host.conditions = conditions();
    host.images.insert(digest(2), ImageOnHost::Refused { reason: "it has a backing file".into() });
    host.orphans = reported.orphans.unwrap();
    cluster.put_host(changes, host);
    cluster.put_image(changes, testing::image());
    cluster.put_preference(changes, Preference { meta: testing::meta(vm_uid(8).0, "db"), spec: preference() });
    let meta = testing::meta(volume_uid(1).0, "data");
    let (host, holder) = (Some(host_uid(1)), Some(vm_uid(1)));
    cluster.put_volume(changes, Volume { host, holder, ..Volume::new(meta, volume_specs()[0].clone()) });
    let proposal = Proposal { vm: vm_uid(1), from: host_uid(1), to: host_uid(2), reason: "spread".into(), since: NOW };
    cluster.put_move_proposals([Arc::new(proposal)].into_iter().collect());
    let spec = BUILT_IN_INSTANCE_TYPES[0].1;
    let meta = testing::meta("standard-2".parse().unwrap(), "standard-2");
    cluster.put_instance_type(changes, InstanceType { meta, spec });
    let [actor, ..] = every_actor();
    cluster.idempotency_cache.insert(request_id(), actor, [7; 32], every_answer().remove(0), NOW);
    cluster.put_project(changes, project());
    cluster.put_account(
        changes,
        Account {
            meta: testing::meta(vm_uid(10).0, "bo"),
            grants: grants(),
            logins: berth_model::login::Logins::default(),
        },
    );
    cluster.put_role(changes, Role { meta: testing::meta(vm_uid(11).0, "all"), rights: every_right() });
    let (role, joiner) = (ActorRole::Host, Some(name("h1")));
    for (object_name, purpose) in [
        ("ci", TokenPurpose::Account { account: name("bo") }),
        ("h1", TokenPurpose::Join { role, name: joiner, used_by: Some([4; 32]) }),
    ] {
        let meta = testing::meta(vm_uid(12).0, object_name);
        cluster.put_token(changes, Token { meta, hash: [3; 32], expires_at: NOW, purpose });
    }
    let meta = testing::meta(vm_uid(14).0, "seed");
    cluster.put_secret(changes, Secret { meta, size: Bytes(300), data: issuer().key });
    cluster.put_access_log_head("c1", Some(AccessLogHead { entries: 300, link: [5; 32] }));
    let revoked = vec![RevokedIdentity { who: Actor { role, name: "h1".into() }, from: Revision(300), at: NOW }];
    let meta = testing::meta(vm_uid(13).0, Authority::NAME);
    let sealing = Some(SealingKey { id: "k1".into(), wrapped: Some(issuer().key) });
    let (issuer, former) = (Some(issuer()), Some(former_issuer()));
    cluster.put_authority(changes, Authority { meta, issuer, former, sealing, revoked });
    cluster.digest_sum = cluster.recompute_digest();
    cluster.usage = cluster.recount_usage();
    cluster.history = History::starting_after(cluster.revision, Link([5; 32]));
    cluster
}

/// The same state, with what only version 2 of a snapshot contains.
pub(crate) fn cluster_with_v2_fields() -> Cluster {
    let mut cluster = cluster_with_all_objects();
    let digest = Digest([1, 2, 3, 4]);
    cluster.checkpoints.push_back(Checkpoint { number: 2, revision: Revision(2001), digest });
    cluster.put_orphan_placement(host_uid(1), orphan_placement());
    let kinds = [
        ObjectKind::Vm,
        ObjectKind::Host,
        ObjectKind::Image,
        ObjectKind::InstanceType,
        ObjectKind::Preference,
        ObjectKind::Network,
        ObjectKind::Volume,
        ObjectKind::Project,
        ObjectKind::Account,
        ObjectKind::Role,
        ObjectKind::Token,
        ObjectKind::Authority,
        ObjectKind::Secret,
    ];
    let actors = every_actor();
    let mut number = 0;
    cluster.history = History::starting_after(Revision(0), Link([6; 32]));
    for (kind, actor) in kinds.into_iter().zip(actors.iter().cycle()) {
        number += 1;
        let undo = ReverseDiff {
            previous_revision: Revision(3),
            record_version: 1,
            unchanged_prefix_bytes: 300,
            unchanged_suffix_bytes: 4,
            replaced_bytes: vec![1, 2, 3],
        };
        cluster.history.push(&history::ChangeRecord {
            revision: Revision(number),
            changed_at: NOW,
            actor: actor.clone(),
            request: (number == 1).then(request_id),
            command: "SetRun".into(),
            kind,
            project: name("default"),
            name: name("web-1"),
            uid: vm_uid(1).0,
            exists_after: number != 2,
            reverse_diff: (number != 3).then_some(undo),
        });
    }
    cluster
}
