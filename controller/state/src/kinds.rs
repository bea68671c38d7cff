//! The table of the kinds of objects, from which snapshots, history, digest, quotas and watches take what they need.

mod generate;

use berth_model::access::{Account, Role};
use berth_model::ceph::Ceph;
use berth_model::credential::{Authority, Token};
use berth_model::guest_cluster::GuestCluster;
use berth_model::host::Host;
use berth_model::image::Image;
use berth_model::instancetype::{InstanceType, Preference};
use berth_model::kube::KubeObject;
use berth_model::mobility::{ClusterMobility, DisruptionBudget, Drain, Migration, MigrationPolicy};
use berth_model::network::{Network, NetworkObject, NetworkObjectKind};
use berth_model::problem::Notifications;
use berth_model::project::{Project, Usage};
use berth_model::secret::Secret;
use berth_model::settings::Settings;
use berth_model::storage::{Job, Pool, Snapshot, StorageClass};
use berth_model::update::{Rollout, RolloutMachine, UpdateSettings};
use berth_model::vm::Vm;
use berth_model::volume::Volume;
use berth_model::{Sealed, Uid};

use crate::record::layout::{self, Tags};
use crate::record::{NetworkWithLink, VolumeWithStorage};

// The history stores a kind as the position of its row, so new rows are appended.
//
//   name        in output and in queries
//   in_project  whether its objects belong to projects, and not to the cluster; this decides who may see their history
//   digest      its tag in the digest, and
//   record      its kind of record in a snapshot; both are unique and never change
//   layout      its bytes
//   all         all objects in `cluster`
//   find        the one with `project` and `name`
//   insert      adds `object` from a snapshot to `cluster` and to its indices
//   usage       optional: what `object` counts against the quota of its project
//   sealed      optional: the encrypted value of `object`, which the digest hashes separately, and
//   redact      how to remove all encrypted values from `object` for the history
generate::object_kinds! {
    with cluster, project, name, object;

    Vm = Vm {
        name: "vm", in_project: true, digest: 1, record: 0x0202, layout: layout::vm::Vm,
        all: cluster.vms.values(),
        find: cluster.vm_by_name(project, name),
        insert: {
            cluster.index_vm(None, Some(&object));
            cluster.vms.insert(object.uid(), object)
        },
        usage: Some(Usage::of_vm(&object.spec)),
        sealed: object.spec.user_data.as_deref(),
        redact: object.spec.user_data.as_deref_mut().into_iter().for_each(redact),
    }
    Host = Host {
        name: "host", in_project: false, digest: 2, record: 0x0203, layout: layout::host::Host,
        all: cluster.hosts.values(),
        find: cluster.host_by_name(name),
        insert: {
            cluster.index_host(None, Some(&object));
            cluster.hosts.insert(object.uid(), object)
        },
    }
    Image = Image {
        name: "image", in_project: false, digest: 3, record: 0x0204, layout: layout::catalog::Image,
        all: cluster.images.values(),
        find: cluster.images.get(name),
        insert: cluster.images.insert(object.meta.name.clone(), object),
        usage: Image::is_kept(&object.meta.labels).then(|| Usage::of_image(object.spec.virtual_size)),
    }
    InstanceType = InstanceType {
        name: "instancetype", in_project: false, digest: 4, record: 0x0205, layout: layout::catalog::InstanceType,
        all: cluster.instance_types.values(),
        find: cluster.instance_types.get(name),
        insert: cluster.instance_types.insert(object.meta.name.clone(), object),
    }
    Preference = Preference {
        name: "preference", in_project: false, digest: 9, record: 0x020a, layout: layout::catalog::Preference,
        all: cluster.preferences.values(),
        find: cluster.preferences.get(name),
        insert: cluster.preferences.insert(object.meta.name.clone(), object),
    }
    Volume = Volume {
        name: "volume", in_project: true, digest: 13, record: 0x020d, layout: VolumeWithStorage,
        all: cluster.volumes.values(),
        find: cluster.volume_by_name(project, name),
        insert: {
            cluster.index_volume(None, Some(&object));
            cluster.volumes.insert(object.uid(), object)
        },
        // A boot disk counts as a part of its VM.
        usage: (!object.is_boot_disk()).then(|| Usage::of_volume(&object.spec)),
    }
    Network = Network {
        name: "network", in_project: true, digest: 11, record: 0x020c, layout: NetworkWithLink,
        all: cluster.networks.values(),
        find: cluster.network_by_name(project, name),
        insert: {
            cluster.index_network(&object);
            cluster.networks.insert(object.uid(), object)
        },
        usage: Some(Usage::of_network()),
    }
    Project = Project {
        name: "project", in_project: false, digest: 14, record: 0x020e, layout: layout::access::Project,
        all: cluster.projects.values(),
        find: cluster.projects.get(name),
        insert: cluster.projects.insert(object.meta.name.clone(), object),
    }
    Account = Account {
        name: "account", in_project: false, digest: 15, record: 0x020f, layout: layout::access::Account,
        all: cluster.accounts.values(),
        find: cluster.accounts.get(name),
        insert: cluster.accounts.insert(object.meta.name.clone(), object),
        sealed: object.logins.password.as_ref().map(|password| &password.secrets),
        redact: object.logins.password.iter_mut().for_each(|password| redact(&mut password.secrets)),
    }
    Role = Role {
        name: "role", in_project: false, digest: 16, record: 0x0210, layout: layout::access::Role,
        all: cluster.roles.values(),
        find: cluster.roles.get(name),
        insert: cluster.roles.insert(object.meta.name.clone(), object),
    }
    Token = Token {
        name: "token", in_project: false, digest: 17, record: 0x0211, layout: layout::access::Token,
        all: cluster.tokens.values(),
        find: cluster.tokens.get(name),
        insert: cluster.insert_token(&object),
    }
    Authority = Authority {
        name: "authority", in_project: false, digest: 18, record: 0x0212, layout: layout::access::Authority,
        all: cluster.authority.iter(),
        find: cluster.authority.as_ref().filter(|authority| authority.meta.name == *name),
        insert: cluster.authority.replace(object),
        sealed: object.issuer.as_ref().map(|issuer| &issuer.key),
        redact: {
            object.issuer.iter_mut().for_each(|issuer| redact(&mut issuer.key));
            object.sealing.iter_mut().filter_map(|sealing| sealing.wrapped.as_mut()).for_each(redact);
        },
    }
    Secret = Secret {
        name: "secret", in_project: true, digest: 20, record: 0x0214, layout: layout::access::Secret,
        all: cluster.secrets.values(),
        find: cluster.secret(project, name),
        insert: cluster.secrets.insert((object.meta.project.clone(), object.meta.name.clone()), object),
        usage: Some(Usage::of_secret(object.size)),
        sealed: Some(&object.data),
        redact: redact(&mut object.data),
    }
    Pool = Pool {
        name: "pool", in_project: false, digest: 21, record: 0x0215, layout: layout::storage::Pool,
        all: cluster.storage.pools.values(),
        find: cluster.storage.pools.get(name),
        insert: cluster.storage.pools.insert(object.meta.name.clone(), object),
    }
    StorageClass = StorageClass {
        name: "storageclass", in_project: false, digest: 22, record: 0x0216, layout: layout::storage::StorageClass,
        all: cluster.storage.classes.values(),
        find: cluster.storage.classes.get(name),
        insert: cluster.storage.classes.insert(object.meta.name.clone(), object),
    }
    Snapshot = Snapshot {
        name: "snapshot", in_project: true, digest: 23, record: 0x0217, layout: layout::storage::Snapshot,
        all: cluster.storage.snapshots.values().map(|packed| Arc::new(packed.unpack())),
        find: cluster.snapshot(project, name),
        insert: cluster.replace_snapshot((object.meta.project.clone(), object.meta.name.clone()), Some(Arc::unwrap_or_clone(object))),
        usage: Some(Usage::of_snapshot(object.stored())),
    }
    Job = Job {
        name: "job", in_project: true, digest: 24, record: 0x0218, layout: layout::storage::Job,
        all: cluster.storage.jobs.values(),
        // The name of a job is its UID.
        find: {
            let job = name.as_str().parse::<Uid>().ok().and_then(|uid| cluster.storage.jobs.get(&uid));
            job.filter(|job| job.meta.project == *project)
        },
        insert: {
            cluster.storage.index.update_job(None, Some(&object));
            cluster.storage.jobs.insert(object.meta.uid, object)
        },
    }
    Kube = KubeObject {
        name: "kube", in_project: true, digest: 26, record: 0x021a, layout: layout::kube::KubeObject,
        all: cluster.kube.all(),
        // The history has neither their bodies nor their whole names.
        find: None::<Arc<KubeObject>>,
        insert: cluster.kube.replace(&object.key(), Some(&object)),
        sealed: Some(&object.body),
        redact: redact(&mut object.body),
    }
    // One type of the model, which users see as six kinds.
    NetworkObject(kind: NetworkObjectKind as layout::network::NetworkObjectKind = object.spec.kind()) = NetworkObject {
        name: kind.name(), in_project: kind.is_in_project(),
        digest: 27, record: 0x021b, layout: layout::network::NetworkObject,
        all: cluster.network_objects.values(),
        find: cluster.network_object(kind, project, name),
        insert: cluster.replace_network_object(&object.key(), Some(&object)),
    }
    Migration = Migration {
        name: "migration", in_project: true, digest: 32, record: 0x0220, layout: layout::migration::Migration,
        all: cluster.mobility.migrations.values(),
        // The name of a migration is its UID.
        find: {
            let migration = name.as_str().parse::<Uid>().ok().and_then(|uid| cluster.mobility.migrations.get(&uid));
            migration.filter(|migration| migration.meta.project == *project)
        },
        insert: cluster.insert_migration(object),
    }
    MigrationPolicy = MigrationPolicy {
        name: "migrationpolicy", in_project: false,
        digest: 33, record: 0x0221, layout: layout::migration::MigrationPolicy,
        all: cluster.mobility.policies.values(),
        find: cluster.mobility.policies.get(name),
        insert: cluster.mobility.policies.insert(object.meta.name.clone(), object),
    }
    ClusterMobility = ClusterMobility {
        name: "clustermobility", in_project: false,
        digest: 34, record: 0x0222, layout: layout::migration::ClusterMobility,
        all: cluster.mobility.settings.iter(),
        find: cluster.mobility.settings.as_ref().filter(|settings| settings.meta.name == *name),
        insert: cluster.mobility.settings.replace(object),
    }
    Drain = Drain {
        name: "drain", in_project: false, digest: 35, record: 0x0223, layout: layout::drain::Drain,
        all: cluster.drains.values(),
        find: cluster.host_by_name(name).and_then(|host| cluster.drain_of(host.uid())),
        insert: cluster.drains.insert(object.host, object),
    }
    DisruptionBudget = DisruptionBudget {
        name: "budget", in_project: true, digest: 36, record: 0x0224, layout: layout::drain::DisruptionBudget,
        all: cluster.budgets.values(),
        find: cluster.budget(project, name),
        insert: cluster.replace_budget((object.meta.project.clone(), object.meta.name.clone()), Some(object)),
    }
    GuestCluster = GuestCluster {
        name: "guestcluster", in_project: true, digest: 40, record: 0x0228, layout: layout::guest_cluster::GuestCluster,
        all: cluster.guest_clusters.values(),
        find: cluster.guest_cluster(project, name),
        insert: cluster.guest_clusters.insert((object.meta.project.clone(), object.meta.name.clone()), object),
        sealed: None,
        // Reading a console needs another right than reading the history.
        redact: object.nodes.iter_mut().for_each(|node| node.console.clear()),
    }
    UpdateSettings = UpdateSettings {
        name: "updatesettings", in_project: false, digest: 48, record: 0x0230, layout: layout::update::UpdateSettings,
        all: cluster.updates.settings.iter(),
        find: cluster.updates.settings.as_ref().filter(|settings| settings.meta.name == *name),
        insert: cluster.updates.settings.replace(object),
    }
    Rollout = Rollout {
        name: "rollout", in_project: false, digest: 49, record: 0x0231, layout: layout::update::Rollout,
        all: cluster.updates.rollout.iter(),
        find: cluster.updates.rollout.as_ref().filter(|rollout| rollout.meta.name == *name),
        insert: cluster.updates.rollout.replace(object),
    }
    RolloutMachine = RolloutMachine {
        name: "rolloutmachine", in_project: false, digest: 50, record: 0x0232, layout: layout::update::RolloutMachine,
        all: cluster.updates.machines.values(),
        find: cluster.updates.machines.values().find(|machine| machine.meta.name == *name),
        insert: cluster.updates.machines.insert(object.position, object),
    }
    Ceph = Ceph {
        name: "ceph", in_project: false, digest: 44, record: 0x022c, layout: layout::ceph::Ceph,
        all: cluster.ceph.iter(),
        find: cluster.ceph.as_ref().filter(|ceph| ceph.meta.name == *name),
        insert: cluster.ceph.replace(object),
    }
    Settings = Settings {
        name: "settings", in_project: false, digest: 52, record: 0x0234, layout: layout::settings::Settings,
        all: cluster.settings.iter(),
        find: None::<Arc<Settings>>,
        insert: cluster.settings.replace(object),
        sealed: None,
        // The address of a webhook can be a secret.
        redact: object.receivers.values_mut().for_each(|receiver| receiver.url.clear()),
    }
    Notifications = Notifications {
        name: "notifications", in_project: false, digest: 53, record: 0x0235, layout: layout::settings::Notifications,
        all: cluster.notifications.iter(),
        find: None::<Arc<Notifications>>,
        insert: cluster.notifications.replace(object),
        sealed: None,
        // The history would have all of them again for each message.
        redact: (object.open, object.events) = Default::default(),
    }
}

/// Leaves only the ID of the key, which shows that there is a secret.
fn redact(sealed: &mut Sealed) {
    (sealed.nonce, sealed.ciphertext) = (Vec::new(), Vec::new());
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::ObjectKind;
    use crate::digest::DigestTag;

    #[test]
    fn names_and_digest_tags_are_unique() {
        let kinds = ObjectKind::all();
        assert_eq!(kinds.iter().map(|kind| kind.name()).collect::<BTreeSet<_>>().len(), kinds.len());
        // The kinds of network objects share a row.
        let rows: BTreeMap<_, _> = kinds.iter().map(|kind| (kind.record_kind(), kind.digest_tag())).collect();
        assert_eq!(rows.len(), crate::Cluster::default().objects_by_record_kind().len());
        let tags: BTreeSet<_> = rows.values().chain(&DigestTag::OF_OTHER_VALUES).collect();
        assert_eq!(tags.len(), rows.len() + DigestTag::OF_OTHER_VALUES.len());
    }
}
