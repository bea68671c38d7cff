//! The data for a guest's seed, as one value that is encrypted and stored with the VM.
//!
//! User data alone is stored as it is, like in release 0.1. Everything else is stored together with it in one
//! record.

use berth_model::session::{FileDisk, SeedData, UserData};
use serde::{Deserialize, Serialize};

use super::kind;

const VERSION: u16 = 1;
/// Written only if there are disks with files, so from cluster version 3 on.
const VERSION_WITH_FILES: u16 = 2;

/// Version 1 of the record. Its layout never changes.
#[derive(Serialize, Deserialize)]
struct StoredSeedData {
    user_data: Option<Vec<u8>>,
    vendor_data: Option<Vec<u8>>,
    network_config: Option<Vec<u8>>,
}

/// Version 2 is version 1, followed by a list of these. Its layout never changes.
#[derive(Serialize, Deserialize)]
struct StoredFileDisk {
    label: String,
    serial: Option<String>,
    is_cd: bool,
    files: Vec<(String, Vec<u8>)>,
}

/// The value to encrypt; `None` if there is no data.
pub fn encode_seed_data(seed: SeedData) -> Result<Option<Vec<u8>>, String> {
    let to_bytes = |data: Option<UserData>| data.map(|UserData(bytes)| bytes);
    let SeedData { user_data, vendor_data, network_config, file_disks } = seed;
    if vendor_data.is_none() && network_config.is_none() && file_disks.is_empty() {
        return Ok(to_bytes(user_data));
    }
    let stored = StoredSeedData {
        user_data: to_bytes(user_data),
        vendor_data: to_bytes(vendor_data),
        network_config: to_bytes(network_config),
    };
    let to_stored = |FileDisk { label, serial, is_cd, files }| {
        let files = files.into_iter().map(|(name, UserData(bytes))| (name, bytes)).collect();
        StoredFileDisk { label, serial, is_cd, files }
    };
    let disks: Vec<_> = file_disks.into_iter().map(to_stored).collect();
    let record = if disks.is_empty() {
        berth_frame::encode_value(kind::SEED_DATA, VERSION, &stored)
    } else {
        berth_frame::encode_value(kind::SEED_DATA, VERSION_WITH_FILES, &(stored, disks))
    };
    record.map(Some).map_err(|error| error.to_string())
}

/// Reverses [`encode_seed_data`]. Everything that is no such record is user data.
pub fn decode_seed_data(stored: UserData) -> SeedData {
    let record = berth_frame::decode_value::<StoredSeedData>(kind::SEED_DATA, VERSION, &stored.0)
        .map(|seed| (seed, Vec::new()))
        .or_else(|_| berth_frame::decode_value(kind::SEED_DATA, VERSION_WITH_FILES, &stored.0));
    let to_model = |StoredFileDisk { label, serial, is_cd, files }| {
        let files = files.into_iter().map(|(name, bytes)| (name, UserData(bytes))).collect();
        FileDisk { label, serial, is_cd, files }
    };
    match record {
        Ok((StoredSeedData { user_data, vendor_data, network_config }, disks)) => SeedData {
            file_disks: disks.into_iter().map(to_model).collect(),
            user_data: user_data.map(UserData),
            vendor_data: vendor_data.map(UserData),
            network_config: network_config.map(UserData),
        },
        Err(_) => SeedData { user_data: Some(stored), ..SeedData::default() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data(text: &str) -> UserData {
        UserData(text.as_bytes().to_vec())
    }

    #[test]
    fn user_data_alone_is_stored_as_it_is() {
        let seed = SeedData { user_data: Some(data("#cloud-config")), ..SeedData::default() };
        let stored = encode_seed_data(seed.clone()).unwrap().unwrap();
        assert_eq!(stored, b"#cloud-config");
        assert_eq!(decode_seed_data(UserData(stored)), seed);
        assert_eq!(encode_seed_data(SeedData::default()), Ok(None));
        // Text that begins like a record is still user data.
        assert_eq!(decode_seed_data(UserData(b"BRTH".to_vec())).user_data, Some(data("BRTH")));
    }

    #[test]
    fn layout_with_files_stays_the_same() {
        let disk = FileDisk {
            label: "l".into(),
            serial: Some("s".into()),
            is_cd: true,
            files: [("f".into(), data("x"))].into(),
        };
        let seed = SeedData { file_disks: vec![disk], ..SeedData::default() };
        let stored = encode_seed_data(seed.clone()).unwrap().unwrap();
        assert_eq!(stored[berth_frame::HEADER_BYTES..], *b"\0\0\0\x01\x01l\x01\x01s\x01\x01\x01f\x01x");
        assert_eq!(decode_seed_data(UserData(stored)), seed);
    }

    #[test]
    fn record_layout_stays_the_same() {
        let seed = SeedData { vendor_data: Some(data("v")), network_config: Some(data("n")), ..SeedData::default() };
        let stored = encode_seed_data(seed.clone()).unwrap().unwrap();
        assert_eq!(stored[berth_frame::HEADER_BYTES..], *b"\x00\x01\x01v\x01\x01n");
        assert_eq!(decode_seed_data(UserData(stored)), seed);
    }
}
