//! Admits what a new VM gives its guest at the first boot.

use berth_model::Name;
use berth_model::session::{SeedData, UserData};
use berth_model::vm::{SeedFormat, Vm, VmSpec};
use berth_state::record::encode_seed_data;
use berth_state::{Cluster, Rejection};

use super::user_data::{USER_DATA, decode_to_text, warning};
use super::vm_request::CreateVm;
use super::{hardware, network_config, secret};
use crate::error::{Error, ErrorKind};
use crate::ports::Seal;

/// Cluster version from which on all controllers can read vendor data and network configurations.
const CLOUD_INIT_VERSION: u32 = 2;

/// The data to encrypt and store with the VM; `None` if the request has none.
pub(super) fn admit(
    view: &Cluster,
    project: &Name,
    request: &CreateVm,
    format: SeedFormat,
    seal: &dyn Seal,
) -> Result<Option<Vec<u8>>, Error> {
    let to_data = |text: String| UserData(text.into_bytes());
    let user_data = match (&request.user_data, request.user_data_secret.as_str()) {
        (Some(_), secret) if !secret.is_empty() => {
            return Err(Error::invalid("BE-1007", "user_data and user_data_secret are both given")
                .hint("give only one of them"));
        }
        (given, "") => read_text(USER_DATA, given.as_deref())?,
        (_, secret) => read_text(USER_DATA, Some(&secret::use_secret(view, project, secret, seal)?.0))?,
    };
    let vendor_data = read_text("vendor data", request.vendor_data.as_deref())?;
    let network_config = read_text("the network configuration", request.network_config.as_deref())?
        .map(|text| network_config::normalize(&text, format))
        .transpose()?;
    if vendor_data.is_some() && !matches!(format, SeedFormat::NoCloud | SeedFormat::ConfigDrive) {
        return Err(Error::invalid("BE-1008", "vendor data: only cloud-init reads it")
            .hint("put it into the user data, or use the seed format 'no-cloud' or 'config-drive'"));
    }
    let current_version = view.info.map_or(0, |info| info.version);
    if (vendor_data.is_some() || network_config.is_some()) && current_version < CLOUD_INIT_VERSION {
        let command = "CreateVm with vendor data or a network configuration".to_owned();
        let rejection =
            Rejection::NeedsClusterVersion { command, required_version: CLOUD_INIT_VERSION, current_version };
        return Err(rejection.into());
    }
    hardware::check_file_disks(&request.file_disks)?;
    let seed = SeedData {
        file_disks: request.file_disks.clone(),
        user_data: user_data.map(to_data),
        vendor_data: vendor_data.map(to_data),
        network_config: network_config.map(to_data),
    };
    let stored = encode_seed_data(seed).map_err(sealing_error)?;
    check_size("the data for the guest", stored.as_ref().map_or(0, Vec::len))?;
    Ok(stored)
}

/// Warnings about the data of an admitted request that the guest will ignore.
pub(crate) fn seed_warnings(view: &Cluster, request: &CreateVm, vm: &Vm, seal: &dyn Seal) -> Vec<String> {
    let format = vm.spec.guest.seed;
    let files = [(USER_DATA, &request.user_data), ("vendor data", &request.vendor_data)];
    let mut warnings: Vec<_> =
        files.into_iter().filter_map(|(what, given)| warning(what, given.as_deref()?, format)).collect();
    let name = &request.user_data_secret;
    let content = secret::decrypt_secret(view, &vm.meta.project, name, seal);
    // The usual warning quotes the first line, and no part of a secret may appear in a response.
    if content.is_ok_and(|content| warning(USER_DATA, &content.0, format).is_some()) {
        let expected = match format {
            SeedFormat::NoCloud | SeedFormat::ConfigDrive => "begin with \"#cloud-config\" or \"#!\"",
            SeedFormat::Ignition => "be JSON",
            SeedFormat::Unattended => "be an XML answer file",
        };
        warnings.push(format!("the guest will ignore the user data in secret {name}: it should {expected}"));
    }
    warnings
}

/// The text of a file for the guest; `None` if it is missing or empty.
fn read_text(what: &str, given: Option<&[u8]>) -> Result<Option<String>, Error> {
    let Some(given) = given.filter(|given| !given.is_empty()) else { return Ok(None) };
    check_size(what, given.len())?;
    decode_to_text(what, given).map(Some)
}

fn check_size(what: &str, bytes: usize) -> Result<(), Error> {
    let limit = VmSpec::MAX_USER_DATA_SIZE;
    if bytes as u64 <= limit.0 {
        return Ok(());
    }
    Err(Error::invalid("BE-1008", format!("{what} has {bytes} bytes, at most {limit} are allowed"))
        .hint("let the guest download large data"))
}

pub(super) fn sealing_error(reason: String) -> Error {
    let mut error = Error::new(ErrorKind::Internal, "BE-9001", "the data for the guest could not be encrypted");
    error.context = Some(reason);
    error
}
