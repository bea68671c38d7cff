//! Serves Kubernetes' autoscaler in guest clusters as its provider `externalgrpc` (decision 35).

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_control::Control;
use berth_control::admit::Target;
use berth_control::guest_cluster::cluster_of_autoscaler;
use berth_model::guest_cluster::{GuestCluster, GuestNode, NodePool, NodeStage, NodeTemplate};
use berth_proto::autoscaler::cloud_provider_server::CloudProvider;
use berth_proto::autoscaler::{
    Condition, Deletion, Group, GroupId, GroupOfNode, Groups, Instance, InstanceState, InstanceStatus, Instances, Node,
    NodeMeta, NodeName, NodeQuestion, NodeSpec, NodeStatus, Nothing, Quantity, Size, SizeChange, Taint, Template,
};
use tonic::{Request, Response, Status};

use super::auth::AuthenticatedCaller;
use super::error;
use crate::guest_cluster::{PROVIDER_PREFIX, node_labels};

pub(super) struct Service(pub(super) Control);

impl Service {
    /// The guest cluster that the certificate of the caller belongs to.
    async fn cluster<T>(&self, request: Request<T>) -> Result<(Arc<GuestCluster>, T), Status> {
        let name = request
            .extensions()
            .get::<AuthenticatedCaller>()
            .ok_or_else(error::no_certificate)?
            .identity
            .name()
            .to_owned();
        let message = request.into_inner();
        // It reads a size right after it has changed it, perhaps through another controller.
        let view = self.0.view(berth_control::Consistency::Linearizable).await.map_err(error::status)?;
        let cluster = cluster_of_autoscaler(&view, self.0.seal(), &name);
        Ok((
            Arc::clone(cluster.ok_or_else(|| Status::unauthenticated("the token of this certificate has ended"))?),
            message,
        ))
    }

    async fn resize(&self, request: Request<SizeChange>, is_increase: bool) -> Result<Response<Nothing>, Status> {
        let (cluster, SizeChange { delta, id }) = self.cluster(request).await?;
        if delta == 0 || (delta > 0) != is_increase {
            return Err(Status::invalid_argument(format!("the size cannot change by {delta} in this call")));
        }
        Box::pin(self.0.resize_scaling_pool(&target_of(&cluster), &id, delta)).await.map_err(error::status)?;
        Ok(Response::new(Nothing {}))
    }
}

fn target_of(cluster: &GuestCluster) -> Target {
    let named = Target::named(cluster.meta.project.as_str(), cluster.meta.name.as_str());
    Target { expected_uid: cluster.meta.uid.to_string(), ..named }
}

fn group(pool: &NodePool) -> Option<Group> {
    let range = pool.range?;
    Some(Group { id: pool.name.to_string(), min: range.min.cast_signed(), max: range.max.cast_signed() })
}

fn scaling_pool<'a>(cluster: &'a GuestCluster, id: &str) -> Result<&'a NodePool, Status> {
    let pool = cluster.spec.workers.iter().find(|pool| pool.name.as_str() == id && pool.range.is_some());
    pool.ok_or_else(|| Status::not_found("no such pool scales by itself"))
}

fn name_of(node: &NodeName) -> &str {
    node.provider_id.strip_prefix(PROVIDER_PREFIX).unwrap_or(&node.name)
}

fn instance(node: &GuestNode) -> Instance {
    let state = match node.stage {
        NodeStage::Waiting | NodeStage::Joining => InstanceState::Creating,
        NodeStage::Joined => InstanceState::Running,
        NodeStage::Draining | NodeStage::Leaving | NodeStage::Deleting => InstanceState::Deleting,
    };
    Instance {
        provider_id: format!("{PROVIDER_PREFIX}{}", node.name),
        status: Some(InstanceStatus { state: state.into() }),
    }
}

/// For a pool without a node to look at. It has less than a real one, or the autoscaler would add nodes that the pod does not fit.
fn template(pool: &NodePool) -> Node {
    let NodeTemplate { cpus, memory, disk_size, taints, .. } = &pool.template;
    let name = format!("template-{}", pool.name);
    let mut labels = node_labels(&pool.name, &pool.template);
    let of_kubelet =
        [("kubernetes.io/hostname", &*name), ("kubernetes.io/os", "linux"), ("kubernetes.io/arch", "amd64")];
    labels.extend(of_kubelet.map(|(key, value)| (key.to_owned(), value.to_owned())));
    // The kernel takes a few percent of the memory, and the kubelet keeps 100 MiB and a tenth of the disk free.
    let free_memory = (memory.0 / 100 * 95).saturating_sub(200 << 20);
    let amounts = [
        ("cpu", u64::from(*cpus)),
        ("memory", free_memory),
        ("ephemeral-storage", disk_size.0 / 10 * 8),
        ("pods", 110),
    ];
    let capacity: BTreeMap<_, _> =
        amounts.map(|(name, amount)| (name.to_owned(), Quantity { text: amount.to_string() })).into();
    let taints = taints.iter().map(|taint| Taint {
        key: taint.key.clone(),
        value: taint.value.clone(),
        effect: taint.effect.name().into(),
    });
    let conditions = vec![Condition { kind: "Ready".into(), status: "True".into() }];
    Node {
        metadata: Some(NodeMeta { name, labels }),
        spec: Some(NodeSpec { taints: taints.collect() }),
        status: Some(NodeStatus { allocatable: capacity.clone(), capacity, conditions }),
    }
}

impl CloudProvider for Service {
    async fn node_groups(&self, request: Request<Nothing>) -> Result<Response<Groups>, Status> {
        let (cluster, _) = self.cluster(request).await?;
        Ok(Response::new(Groups { groups: cluster.spec.workers.iter().filter_map(group).collect() }))
    }

    async fn node_group_for_node(&self, request: Request<NodeQuestion>) -> Result<Response<GroupOfNode>, Status> {
        let (cluster, NodeQuestion { node }) = self.cluster(request).await?;
        let asked = node.unwrap_or_default();
        let node = cluster.nodes.iter().find(|node| node.name.as_str() == name_of(&asked));
        Ok(Response::new(GroupOfNode { group: node.and_then(|node| group(cluster.spec.pool(&node.pool)?)) }))
    }

    async fn gpu_label(&self, request: Request<Nothing>) -> Result<Response<Nothing>, Status> {
        self.refresh(request).await
    }

    async fn get_available_gpu_types(&self, request: Request<Nothing>) -> Result<Response<Nothing>, Status> {
        self.refresh(request).await
    }

    async fn cleanup(&self, request: Request<Nothing>) -> Result<Response<Nothing>, Status> {
        self.refresh(request).await
    }

    async fn refresh(&self, request: Request<Nothing>) -> Result<Response<Nothing>, Status> {
        self.cluster(request).await.map(|(_, nothing)| Response::new(nothing))
    }

    async fn node_group_target_size(&self, request: Request<GroupId>) -> Result<Response<Size>, Status> {
        let (cluster, GroupId { id }) = self.cluster(request).await?;
        Ok(Response::new(Size { size: scaling_pool(&cluster, &id)?.count.cast_signed() }))
    }

    async fn node_group_increase_size(&self, request: Request<SizeChange>) -> Result<Response<Nothing>, Status> {
        self.resize(request, true).await
    }

    async fn node_group_decrease_target_size(&self, request: Request<SizeChange>) -> Result<Response<Nothing>, Status> {
        self.resize(request, false).await
    }

    async fn node_group_delete_nodes(&self, request: Request<Deletion>) -> Result<Response<Nothing>, Status> {
        let (cluster, Deletion { nodes, id }) = self.cluster(request).await?;
        let names: Vec<_> = nodes.iter().map(|node| name_of(node).to_owned()).collect();
        Box::pin(self.0.remove_scaling_nodes(&target_of(&cluster), &id, &names)).await.map_err(error::status)?;
        Ok(Response::new(Nothing {}))
    }

    async fn node_group_nodes(&self, request: Request<GroupId>) -> Result<Response<Instances>, Status> {
        let (cluster, GroupId { id }) = self.cluster(request).await?;
        let pool = scaling_pool(&cluster, &id)?;
        Ok(Response::new(Instances {
            instances: cluster.nodes.iter().filter(|node| node.pool == pool.name).map(instance).collect(),
        }))
    }

    async fn node_group_template_node_info(&self, request: Request<GroupId>) -> Result<Response<Template>, Status> {
        let (cluster, GroupId { id }) = self.cluster(request).await?;
        let node = Some(template(scaling_pool(&cluster, &id)?));
        Ok(Response::new(Template { encoded_node: node.clone(), node }))
    }
}
