//! Changes to guest clusters. Each is tried on a copy of the state, with the VMs that the leader would then create, so that a
//! lack of room or quota is a refusal.

use std::sync::Arc;

use berth_model::access::Right;
use berth_model::guest_cluster::{
    EtcdBackup, GuestCluster, GuestClusterSpec, GuestRequest, NodePool, NodeStage, parse_version,
};
use berth_model::host::{Host, Liveness};
use berth_model::image::ImageOnHost;
use berth_model::storage::{BackupAction, BackupCall, EtcdAction};
use berth_model::{Actor, Name, Uid};
use berth_planner::PlannerIndex;
use berth_state::apply::apply;
use berth_state::{Batch, Body, Cluster, Command, Rejection};

use super::{Answer, Caller, Control, RequiredRight, all_or_none};
use crate::admit::fields::truncated;
use crate::admit::guest_cluster::{self as admission, Surroundings};
use crate::admit::guest_settings::backup_pool;
use crate::admit::{GuestClusterRequest, Target, find_guest_cluster};
use crate::error::{Error, ErrorKind};
use crate::guest_cluster::{GuestAccess, parts};

/// Of the hosts that cannot take a node, so many are named.
const NAMED_HOSTS: usize = 3;

impl Control {
    pub async fn create_guest_cluster(
        &self,
        caller: &Caller,
        target: &Target,
        request: &GuestClusterRequest,
    ) -> Result<Answer, Error> {
        // Address and subnet are chosen at admission, and another request may take them first.
        let mut caller = caller.clone();
        let right = RequiredRight::InProject(Right::NetworkCreate, &target.project);
        let mut attempts = super::MAX_UPDATE_ATTEMPTS;
        loop {
            let admit = |view: &Cluster| {
                self.try_out(view, &caller.actor, target, |around| admission::create(view, target, request, around))
            };
            let applied = self.admit_and_propose(&caller, right, admit).await?;
            attempts -= 1;
            if attempts == 0
                || !matches!(applied.result, Err(Rejection::SubnetRefused { .. } | Rejection::NetworkRefused { .. }))
            {
                return self.wait_until_applied(applied).await;
            }
            self.consensus.read_barrier().await?;
            caller.request = caller.request.map(|(id, hash)| (id.for_next_attempt(), hash));
        }
    }

    /// Replaces labels and spec.
    pub async fn update_guest_cluster(
        &self,
        caller: &Caller,
        target: &Target,
        request: &GuestClusterRequest,
    ) -> Result<Answer, Error> {
        self.change_guest_cluster(caller, target, |view, around| admission::update(view, target, request, around)).await
    }

    /// An empty `pool` is the only pool of workers.
    pub async fn scale_guest_cluster(
        &self,
        caller: &Caller,
        target: &Target,
        pool: &str,
        count: u32,
    ) -> Result<Answer, Error> {
        self.change_guest_cluster(caller, target, |view, _| admission::scale(view, target, pool, count)).await
    }

    pub async fn upgrade_guest_cluster(&self, caller: &Caller, target: &Target, image: &str) -> Result<Answer, Error> {
        self.change_guest_cluster(caller, target, |view, _| admission::upgrade(view, target, image)).await
    }

    /// Returns when the deletion has begun.
    pub async fn delete_guest_cluster(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        let right = RequiredRight::InProject(Right::NetworkDelete, &target.project);
        self.propose_change(caller, right, |view| admission::delete(view, target)).await
    }

    /// Makes the caller a holder of kubeconfigs, unless it is one.
    pub async fn add_kubeconfig_holder(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        let id = format!("{:032x}", self.environment.random());
        let request = GuestRequest::AddHolder { holder: caller.actor.name.clone(), id };
        self.send_guest_request(caller, target, Right::SecretReveal, |_| Ok(request.clone())).await
    }

    /// `holders` is none for all.
    pub async fn revoke_guest_credentials(
        &self,
        caller: &Caller,
        target: &Target,
        holders: Option<&[String]>,
        token: bool,
    ) -> Result<Answer, Error> {
        self.send_guest_request(caller, target, Right::VmCreate, |cluster| {
            let known = &cluster.requests.holders;
            if let Some(name) = holders.into_iter().flatten().find(|name| !known.contains_key(*name)) {
                let message = format!("the account {:?} has no kubeconfig that can be revoked", truncated(name));
                return Err(
                    Error::new(ErrorKind::NotFound, "BE-2002", message).hint("'berth kube show' lists the holders")
                );
            }
            Ok(GuestRequest::Revoke {
                holders: holders.map_or_else(|| known.keys().cloned().collect(), <[_]>::to_vec),
                token,
            })
        })
        .await
    }

    /// Returns when the backup is requested.
    pub async fn back_up_guest_cluster(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.send_guest_request(caller, target, Right::VmCreate, |cluster| {
            if cluster.spec.etcd_backups.is_none() {
                return Err(no_backup_pool(cluster));
            }
            if !cluster.observed.has_been_ready
                || !cluster.observed.api_problem.is_empty()
                || cluster.requests.restore.is_some()
            {
                let reason = format!("the control plane of guest cluster {:?} does not work", cluster.meta.name);
                return Err(Error::from(Rejection::GuestClusterRefused { reason })
                    .hint("'berth kube show' shows what it waits for"));
            }
            Ok(GuestRequest::BackUp)
        })
        .await
    }

    /// Gives up the control plane, so the caller must have read the whole backup.
    pub async fn restore_guest_cluster(
        &self,
        caller: &Caller,
        target: &Target,
        uid: Uid,
        backup: &EtcdBackup,
    ) -> Result<Answer, Error> {
        self.send_guest_request(caller, target, Right::VmCreate, |cluster| {
            if cluster.meta.uid != uid {
                return Err(
                    Rejection::GuestClusterRefused { reason: "the backup is of another guest cluster".into() }.into()
                );
            }
            let mut of_image = cluster.nodes.iter().filter(|node| node.image == cluster.spec.image);
            let minors = of_image.find_map(|node| parse_version(&node.version)).zip(parse_version(&backup.version));
            if let Some(([_, image, _], [_, saved, _])) = minors
                && !(saved..=saved.saturating_add(1)).contains(&image)
            {
                let reason = format!(
                    "the backup is of Kubernetes 1.{saved}, and the image {} has 1.{image}",
                    cluster.spec.image
                );
                return Err(Error::from(Rejection::GuestClusterRefused { reason })
                    .hint("first name an image of that version or the next with 'berth kube upgrade --no-wait'"));
            }
            self.check_capacity_for_restore(&self.applied_state(), cluster)?;
            Ok(GuestRequest::Restore(backup.clone()))
        })
        .await
    }

    /// A control plane that works is not given up for one that cannot start.
    fn check_capacity_for_restore(&self, view: &Cluster, cluster: &GuestCluster) -> Result<(), Error> {
        let members = cluster.nodes.iter().filter(|node| node.is_control_plane());
        let mut hosts = members.filter_map(|node| view.hosts.get(&view.vms.get(&node.vm)?.assignment.as_ref()?.host));
        let frees_capacity = hosts.any(|host| host.liveness == Liveness::Alive && !host.spec.cordoned);
        if frees_capacity || !cluster.observed.api_problem.is_empty() {
            return Ok(());
        }
        let (mut trial, mut index, mut restored) = (view.clone(), PlannerIndex::default(), cluster.clone());
        restored.nodes.retain(|node| !node.is_control_plane());
        match self.try_node(&mut trial, &mut index, &mut restored, &cluster.spec.control_plane, "a node for the backup")
        {
            // The old nodes free their quota.
            Err(error) if error.code == "BE-2052" => Ok(()),
            result => result,
        }
    }

    /// The pool in which to look for backups of etcd; by default the one that gets them, or got the last.
    pub fn etcd_backup_pool(view: &Cluster, cluster: &GuestCluster, named: &str) -> Result<Name, Error> {
        let own = cluster.spec.etcd_backups.as_ref().map(|backups| &backups.pool);
        let own = own.or_else(|| Some(&cluster.observed.backups.last.as_ref()?.pool)).map(Name::as_str);
        let name = Some(named).filter(|named| !named.is_empty()).or(own).ok_or_else(|| no_backup_pool(cluster))?;
        Ok(backup_pool(view, name)?.meta.name.clone())
    }

    /// The call, and the hosts that can execute it.
    pub fn etcd_backup_call(
        &self,
        pool: &Name,
        cluster: Uid,
        action: EtcdAction,
    ) -> Result<(BackupCall, Vec<Arc<Host>>), Error> {
        let view = self.applied_state();
        let hosts = crate::backups::hosts_of(&view, backup_pool(&view, pool.as_str())?)
            .filter_map(|host| view.hosts.get(&host));
        let hosts = hosts.filter(|host| host.inventory.has_release_0_4()).cloned().collect();
        Ok((crate::backups::call(&view, &*self.seal, pool, BackupAction::Etcd(cluster, action))?, hosts))
    }

    /// For the autoscaler, which has no account: adds nodes to a pool, or takes back those that are not created yet.
    pub async fn resize_scaling_pool(&self, target: &Target, pool: &str, change: i32) -> Result<Answer, Error> {
        self.change_guest_cluster(&autoscaler(), target, |view, _| {
            let cluster = find_guest_cluster(view, target)?;
            let count = admission::count_of_scaling_pool(cluster, pool)?.saturating_add_signed(change);
            let created =
                cluster.nodes.iter().filter(|node| node.pool.as_str() == pool && node.stage <= NodeStage::Joined);
            if change < 0 && created.count() > count as usize {
                let reason = format!("the pool {pool} has more than {count} nodes already");
                return Err(Rejection::GuestClusterRefused { reason }.into());
            }
            admission::scale(view, target, pool, count)
        })
        .await
    }

    pub async fn remove_scaling_nodes(&self, target: &Target, pool: &str, nodes: &[String]) -> Result<Answer, Error> {
        self.change_guest_cluster(&autoscaler(), target, |view, _| admission::remove_nodes(view, target, pool, nodes))
            .await
    }

    async fn send_guest_request(
        &self,
        caller: &Caller,
        target: &Target,
        right: Right,
        request_for: impl Fn(&GuestCluster) -> Result<GuestRequest, Error>,
    ) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::InProject(right, &target.project), |view| {
            let cluster = find_guest_cluster(view, target)?;
            Ok(admission::request_command(cluster, target, request_for(cluster)?))
        })
        .await
    }

    /// Its keys, from which a kubeconfig is made.
    pub fn guest_cluster_access(&self, view: &Cluster, actor: &Actor, target: &Target) -> Result<GuestAccess, Error> {
        RequiredRight::InProject(Right::SecretReveal, &target.project).check(view, actor)?;
        let cluster = find_guest_cluster(view, target)?;
        if view.secret(&cluster.meta.project, &cluster.keys_name()).is_none() {
            let reason = format!("guest cluster {:?} has no keys yet", cluster.meta.name);
            return Err(Error::from(Rejection::GuestClusterRefused { reason })
                .hint("'berth kube show' shows what it waits for"));
        }
        parts::open_access(view, cluster, &*self.seal)
    }

    async fn change_guest_cluster(
        &self,
        caller: &Caller,
        target: &Target,
        admit: impl Fn(&Cluster, Surroundings<'_>) -> Result<Vec<Body>, Error>,
    ) -> Result<Answer, Error> {
        let right = RequiredRight::InProject(Right::VmCreate, &target.project);
        self.propose_update(caller, target, right, |view| {
            self.try_out(view, &caller.actor, target, |around| admit(view, around))
        })
        .await
    }

    fn try_out(
        &self,
        view: &Cluster,
        actor: &Actor,
        target: &Target,
        admit: impl FnOnce(Surroundings<'_>) -> Result<Vec<Body>, Error>,
    ) -> Result<Body, Error> {
        let around = Surroundings {
            controllers: &self.controller_ips(),
            random: &|| self.environment.random(),
            seal: &*self.seal,
        };
        let body = all_or_none(view, actor, admit(around)?)?;
        let mut trial = view.clone();
        let command = Command { request: None, actor: actor.clone(), body: body.clone() };
        for answer in apply(&mut trial, &Batch { proposed_at: self.environment.now(), commands: vec![command] }).0 {
            answer.result?;
        }
        let mut cluster = GuestCluster::clone(find_guest_cluster(&trial, target)?);
        let (spec, before) = (cluster.spec.clone(), find_guest_cluster(view, target).ok().map(|before| &before.spec));
        assume_import_is_reported(&mut trial, &spec.image);
        let (mut index, mut replaced) = (PlannerIndex::default(), Vec::new());
        for pool in spec.pools() {
            let earlier = before.and_then(|before| before.pool(&pool.name));
            let staying = cluster.nodes.iter().filter(|node| node.pool == pool.name && node.stage <= NodeStage::Joined);
            let (count, is_in_use) =
                (staying.clone().count(), staying.clone().any(|node| node.stage == NodeStage::Joined));
            // A change must not be refused for what an earlier one still waits for.
            if earlier.is_none_or(|earlier| earlier.count < pool.count) {
                for number in count + 1..=pool.count as usize {
                    let what = format!("node {number} of {}", pool.count);
                    self.try_node(&mut trial, &mut index, &mut cluster, pool, &what)?;
                }
            }
            let making = |spec: &GuestClusterSpec| {
                (spec.image.clone(), spec.ssh_keys.clone(), spec.kubeadm.digest(pool.is_control_plane()))
            };
            let is_other = before.is_some_and(|before| making(before) != making(&spec))
                || earlier.is_some_and(|earlier| earlier.template != pool.template);
            if is_other && !is_in_use && count > 0 {
                // Nodes that have not joined are deleted first, so their room and their quota become free.
                let tried = self.try_node(&mut trial.clone(), &mut index, &mut cluster.clone(), pool, "a new node");
                tried
                    .or_else(|error| if ["BE-2091", "BE-2052"].contains(&error.code) { Ok(()) } else { Err(error) })?;
            }
            replaced.extend((is_other && is_in_use && count <= pool.count as usize).then_some(pool));
        }
        for pool in replaced {
            self.try_node(
                &mut trial.clone(),
                &mut index,
                &mut cluster.clone(),
                pool,
                "a new node in addition to the one that it replaces",
            )?;
        }
        Ok(body)
    }

    fn try_node(
        &self,
        trial: &mut Cluster,
        index: &mut PlannerIndex,
        cluster: &mut GuestCluster,
        pool: &NodePool,
        what: &str,
    ) -> Result<(), Error> {
        let node = parts::new_node(
            cluster,
            &cluster.nodes,
            (pool, &cluster.spec.image),
            self.environment.random(),
            self.environment.now(),
        )?;
        let request = parts::vm_request(trial, cluster, &node, &[]);
        let context = format!("the pool {} cannot get {what}", pool.name);
        let planned = self.plan_vm(trial, index, &Actor::leader(), &request);
        let with_context = |error: Error| {
            let is_quota = error.code == "BE-2052";
            let remark = if is_quota { "; what it uses includes the earlier nodes of this request" } else { "" };
            Error { message: format!("{context}: {}{remark}", error.message), ..error }
        };
        let explanation = planned.map_err(with_context)?.explanation;
        if explanation.best_candidate().is_none() {
            let refusals = explanation
                .hosts
                .iter()
                .filter_map(|(host, result)| Some(format!("{host}: {}", result.as_ref().err()?)));
            let reasons: Vec<_> = refusals.take(NAMED_HOSTS).collect();
            let reasons = if reasons.is_empty() { "there is no host".into() } else { reasons.join("; ") };
            return Err(Error::new(
                ErrorKind::Exhausted,
                "BE-2091",
                format!("{context}, because no host has free capacity: {reasons}"),
            )
            .hint("ask for fewer or smaller nodes, loosen their rules, or add a host; 'berth host capacity' shows what is free"));
        }
        cluster.nodes.push(node);
        Ok(())
    }
}

/// A host reports an imported image only when it has read it once more, which takes seconds. Nodes can wait for that.
fn assume_import_is_reported(trial: &mut Cluster, name: &Name) {
    let is_imported = trial.imported_image_names().any(|imported| imported == name);
    let Some(image) = trial.images.get(name).map(|image| image.spec).filter(|_| is_imported) else { return };
    if trial.hosts.values().any(|host| host.images.contains_key(&image.sha256)) {
        return;
    }
    for (&uid, host) in &trial.hosts.clone() {
        let mut host = Arc::clone(host);
        let verified = ImageOnHost::Verified { virtual_size: image.virtual_size };
        Arc::make_mut(&mut host).images.insert(image.sha256, verified);
        trial.hosts.insert(uid, host);
    }
}

fn autoscaler() -> Caller {
    Caller { actor: Actor::leader(), request: None }
}

fn no_backup_pool(cluster: &GuestCluster) -> Error {
    let name = &cluster.meta.name;
    Error::from(Rejection::GuestClusterRefused { reason: format!("guest cluster {name:?} has no pool for backups") })
        .hint(format!("give it one with 'berth kube update {name} --backup-pool POOL'"))
}
