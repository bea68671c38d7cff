//! The UUIDs that a BMC may mean, because vendors disagree about the order of the bytes.

use uuid::Uuid;

/// What boards show whose vendor has set no UUID. Many machines share them, so they identify none.
const PLACEHOLDERS: [Uuid; 3] = [Uuid::nil(), Uuid::max(), Uuid::from_u128(0x0300_0200_0400_0500_0006_0007_0008_0009)];

/// As written, and with the first three fields swapped, as BMCs show it that misread SMBIOS.
pub(crate) fn from_redfish(text: &str) -> Vec<String> {
    let Ok(uuid) = Uuid::parse_str(text.trim()) else { return Vec::new() };
    unless_placeholder(&[uuid, Uuid::from_bytes_le(uuid.into_bytes())])
}

/// In the order of SMBIOS, which most BMCs use, in that of the IPMI specification, and in that of RFC 4122.
pub(crate) fn from_ipmi(guid: [u8; 16]) -> Vec<String> {
    unless_placeholder(&[Uuid::from_bytes_le(guid), Uuid::from_u128(u128::from_le_bytes(guid)), Uuid::from_bytes(guid)])
}

fn unless_placeholder(uuids: &[Uuid]) -> Vec<String> {
    if uuids.iter().any(|uuid| PLACEHOLDERS.contains(uuid)) {
        return Vec::new();
    }
    uuids.iter().map(Uuid::to_string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_byte_order_is_offered() {
        let (smbios, plain) = ("33221100-5544-7766-8899-aabbccddeeff", "00112233-4455-6677-8899-aabbccddeeff");
        let guid = Uuid::parse_str(plain).unwrap().into_bytes();
        assert_eq!(from_ipmi(guid), [smbios, "ffeeddcc-bbaa-9988-7766-554433221100", plain]);
        assert_eq!(from_redfish(&plain.to_uppercase()), [plain, smbios]);
    }

    #[test]
    fn placeholders_identify_no_machine() {
        assert!(from_ipmi([0; 16]).is_empty() && from_ipmi([0xff; 16]).is_empty());
        for text in ["", "unknown", "03000200-0400-0500-0006-000700080009", "00020003-0004-0005-0006-000700080009"] {
            assert!(from_redfish(text).is_empty(), "{text}");
        }
    }
}
