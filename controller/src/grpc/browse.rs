//! API service for interactive clients: searches, the summary, and the watch of all kinds.

mod watch;
mod wire;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use berth_control::browse::{self, FailureDomain, Index};
use berth_control::{Consistency, Error};
use berth_model::access::Right;
use berth_proto::v1;
use berth_proto::v1::browse_service_server::BrowseService;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::placement::{run_blocking, to_u32};
use super::{ServiceContext, caller, drain, error, page, vm_wire};

/// Pause between updates of the index while nobody asks. A request then finds little left to do.
const INDEX_PAUSE: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(super) struct Service {
    context: ServiceContext,
    index: Arc<Mutex<Index>>,
    /// Requests wait for the index here, where they occupy no thread.
    index_permit: Arc<Semaphore>,
    /// Simulating an outage keeps a CPU busy, so that is done in turns.
    outage_permit: Arc<Semaphore>,
}

impl Service {
    pub(super) fn new(context: ServiceContext) -> Self {
        let permit = || Arc::new(Semaphore::new(1));
        Self { context, index: Arc::default(), index_permit: permit(), outage_permit: permit() }
    }

    /// Keeps the index close to the state, until the program stops.
    pub(super) async fn follow_state(self) {
        let mut states = self.context.cluster_handle.state_changes();
        loop {
            let view = Arc::clone(&states.borrow_and_update());
            let advance = move |index: &mut Index| {
                index.advance(&view);
                Ok(())
            };
            // A failure is logged, and the next round builds the index again.
            drop(self.with_index(advance).await);
            tokio::time::sleep(INDEX_PAUSE).await;
            if states.changed().await.is_err() {
                // The state machine has ended, and so does the program.
                return std::future::pending().await;
            }
        }
    }

    async fn with_index<T: Send + 'static>(
        &self,
        query: impl FnOnce(&mut Index) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Status> {
        let (turn, shared) = (Arc::clone(&self.index_permit).acquire_owned().await, Arc::clone(&self.index));
        let answer = run_blocking(move || {
            let _turn = turn;
            let mut index = shared.lock().unwrap_or_else(|poisoned| {
                // It may be half updated.
                let mut index = poisoned.into_inner();
                *index = Index::default();
                shared.clear_poison();
                index
            });
            query(&mut index)
        });
        answer.await?.map_err(error::status)
    }
}

impl BrowseService for Service {
    type WatchChangesStream = watch::ChangeStream;

    async fn search_vms(
        &self,
        request: Request<v1::SearchVmsRequest>,
    ) -> Result<Response<v1::SearchVmsResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.context, request).await?;
        let query = wire::vm_query(&request)?;
        let search = move |index: &mut Index| Ok((index.search_vms(&reader, &query)?, Arc::clone(index.view())));
        let (found, view) = self.with_index(search).await?;
        Ok(Response::new(v1::SearchVmsResponse {
            vms: found.vms.iter().map(|vm| vm_wire::to_wire(&view, vm)).collect(),
            total: to_u32(found.total),
            phases: wire::phases(&found.phases),
            revision: view.revision.0,
        }))
    }

    async fn search_hosts(
        &self,
        request: Request<v1::SearchHostsRequest>,
    ) -> Result<Response<v1::SearchHostsResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.context, request).await?;
        let query = wire::host_query(request)?;
        let search = move |index: &mut Index| Ok((index.search_hosts(&reader, &query)?, index.view().revision.0));
        let ((rows, total), revision) = self.with_index(search).await?;
        let hosts = rows.into_iter().map(wire::host_row).collect();
        Ok(Response::new(v1::SearchHostsResponse { hosts, total: to_u32(total), revision }))
    }

    async fn get_summary(
        &self,
        request: Request<v1::GetSummaryRequest>,
    ) -> Result<Response<v1::GetSummaryResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.context, request).await?;
        let project = page::parse_project(&request.project)?;
        let summarise =
            move |index: &mut Index| Ok((index.summary(&reader, project.as_ref())?, index.view().revision.0));
        let (summary, revision) = self.with_index(summarise).await?;
        Ok(Response::new(wire::summary(summary, revision)))
    }

    async fn get_outage(
        &self,
        request: Request<v1::GetOutageRequest>,
    ) -> Result<Response<v1::GetOutageResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.context, request).await?;
        let revision = reader.authorise_cluster_wide(Right::HostRead).map_err(error::status)?.revision.0;
        let v1::GetOutageRequest { consistency: _, zone, rack, host } = request;
        let domain = FailureDomain { zone, rack, host: Some(host).filter(|name| !name.is_empty()) };
        let voters = drain::voters(&self.context).await;
        let turn = Arc::clone(&self.outage_permit).acquire_owned().await;
        let outage = run_blocking(move || {
            // Held until the work ends, also if the client has left.
            let _turn = turn;
            browse::outage(&reader, &domain, &voters)
        });
        Ok(Response::new(wire::outage(outage.await?.map_err(error::status)?, revision)))
    }

    async fn watch_changes(
        &self,
        request: Request<v1::WatchChangesRequest>,
    ) -> Result<Response<Self::WatchChangesStream>, Status> {
        let (actor, project) = (caller::actor(&request)?, page::parse_project(&request.get_ref().project)?);
        let control = &self.context.cluster_handle;
        // A member that is cut off would report no changes, so its client had better go to another one.
        let reader = control.reader(actor.clone(), Consistency::Linearizable).await.map_err(error::status)?;
        reader.authorise_any_role().map_err(error::status)?;
        Ok(Response::new(watch::stream(self.context.clone(), control.watch_changes(actor, project))))
    }

    async fn get_rights(
        &self,
        request: Request<v1::GetRightsRequest>,
    ) -> Result<Response<v1::GetRightsResponse>, Status> {
        let (reader, _) = caller::parse_read_request(&self.context, request).await?;
        let revision = reader.authorise_any_role().map_err(error::status)?.revision.0;
        let browse::Rights { everywhere, projects } = reader.rights().map_err(error::status)?;
        let names = |rights: &[Right]| rights.iter().map(|right| right.name().to_owned()).collect();
        let projects = projects
            .iter()
            .map(|(name, rights)| v1::ProjectRights { project: name.to_string(), rights: names(rights) });
        Ok(Response::new(v1::GetRightsResponse {
            actor: reader.actor().to_string(),
            everywhere: names(&everywhere),
            projects: projects.collect(),
            revision,
        }))
    }

    async fn describe_request(
        &self,
        request: Request<v1::DescribeRequestRequest>,
    ) -> Result<Response<v1::DescribeRequestResponse>, Status> {
        let control = &self.context.cluster_handle;
        let reader = control.reader(caller::actor(&request)?, Consistency::Stale).await.map_err(error::status)?;
        reader.authorise_any_role().map_err(error::status)?;
        let v1::DescribeRequestRequest { method, request } = request.into_inner();
        let described = berth_view::equivalent::describe(&method, &request).map_err(|reason| {
            error::status(Error::invalid("BE-1007", format!("request: it is no request of this method: {reason}")))
        })?;
        Ok(Response::new(v1::DescribeRequestResponse {
            command: described.command_text(),
            manifest: described.manifest.unwrap_or_default(),
        }))
    }
}
