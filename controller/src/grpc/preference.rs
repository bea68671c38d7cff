//! API service for preferences.

use berth_control::{Answer, ErrorKind};
use berth_model::instancetype::PreferenceSpec;
use berth_proto::v1;
use berth_proto::v1::preference_service_server::PreferenceService;
use tonic::{Request, Response, Status};

use super::vm_wire::protection_request;
use super::{ServiceContext, caller, error};

pub(super) struct Service(pub(super) ServiceContext);

fn answer(answer: &Answer, name: &str, request_id: String) -> Response<v1::PreferenceAnswer> {
    let preference = answer.view.preferences.get(name).map(|stored| stored.as_ref().into());
    Response::new(v1::PreferenceAnswer { preference, revision: answer.revision.0, request_id })
}

/// Converts a request to create a preference: its name and its settings.
pub fn create_request(request: v1::CreatePreferenceRequest) -> Result<(String, PreferenceSpec), Status> {
    let v1::CreatePreferenceRequest { write: _, name, tuning, guest, protection } = request;
    let protection = protection_request(protection, "protection")?;
    let preference = tuning.map(PreferenceSpec::try_from).transpose();
    let preference = preference.map_err(|reason| error::malformed(&reason.within_field("tuning")))?.unwrap_or_default();
    if guest.as_ref().is_some_and(|guest| guest.hardware.is_some()) {
        return Err(error::malformed(&berth_proto::ConvertError::new("guest.hardware", "only supported for VMs")));
    }
    let guest = guest.map(berth_proto::convert::guest_overrides_from_wire).transpose();
    let (guest, media) = guest.map_err(|reason| error::malformed(&reason.within_field("guest")))?.unwrap_or_default();
    if !media.is_empty() {
        let reason =
            berth_proto::ConvertError::new("guest.media", "only supported for VMs; a preference cannot name images");
        return Err(error::malformed(&reason));
    }
    Ok((name, PreferenceSpec { guest, protection, ..preference }))
}

impl PreferenceService for Service {
    async fn list_preferences(
        &self,
        request: Request<v1::ListPreferencesRequest>,
    ) -> Result<Response<v1::ListPreferencesResponse>, Status> {
        let (reader, _) = caller::parse_read_request(&self.0, request).await?;
        let view = reader.authorise_any_role().map_err(error::status)?;
        let preferences = view.preferences.values().map(|stored| stored.as_ref().into()).collect();
        Ok(Response::new(v1::ListPreferencesResponse { preferences, revision: view.revision.0 }))
    }

    async fn get_preference(
        &self,
        request: Request<v1::GetPreferenceRequest>,
    ) -> Result<Response<v1::PreferenceAnswer>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let view = reader.authorise_any_role().map_err(error::status)?;
        let stored = view.preferences.get(request.name.as_str()).ok_or_else(|| {
            let excerpt: String = request.name.chars().take(80).collect();
            let missing = berth_control::Error::new(
                ErrorKind::NotFound,
                "BE-2002",
                format!("there is no preference {excerpt:?}"),
            );
            error::status(missing.hint("'berth preference list' shows all preferences"))
        })?;
        let preference = Some(stored.as_ref().into());
        Ok(Response::new(v1::PreferenceAnswer { preference, revision: view.revision.0, request_id: String::new() }))
    }

    async fn create_preference(
        &self,
        request: Request<v1::CreatePreferenceRequest>,
    ) -> Result<Response<v1::PreferenceAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("CreatePreference", request)?;
        let (name, preference) = create_request(request)?;
        let done = self.0.cluster_handle.create_preference(&caller, &name, preference).await.map_err(error::status)?;
        Ok(answer(&done, &name, id))
    }

    async fn delete_preference(
        &self,
        request: Request<v1::DeletePreferenceRequest>,
    ) -> Result<Response<v1::PreferenceAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("DeletePreference", request)?;
        let done = self.0.cluster_handle.delete_preference(&caller, &request.name).await.map_err(error::status)?;
        Ok(answer(&done, &request.name, id))
    }
}
