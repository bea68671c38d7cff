//! Responses whose elements are encoded one by one, so that several threads can share the work.
//!
//! The encoding is the one that the `.proto` files define, because an encoded message looks like a field of bytes.

use prost::Message;
use prost::bytes::Bytes;
use tonic::Status;

use crate::v1;

/// `berth.v1.ListVmsResponse`: a page of VMs.
#[derive(Clone, PartialEq, Message)]
pub struct ListVmsResponse {
    /// Encoded [`v1::Vm`] messages, in ascending order of project and name.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub encoded_vms: Vec<Bytes>,
    /// Token for the next page; empty on the last page.
    #[prost(string, tag = "2")]
    pub next_page_token: String,
    /// Revision of the state that the page shows.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

impl ListVmsResponse {
    /// Decodes the VMs one after the other, so that the caller need not keep all of them in memory.
    ///
    /// # Errors
    /// An element is an error if it is not a valid VM, as for any other response that cannot be decoded.
    pub fn vms(&self) -> impl Iterator<Item = Result<v1::Vm, Status>> {
        let read =
            |encoded: &Bytes| v1::Vm::decode(&encoded[..]).map_err(|reason| Status::internal(reason.to_string()));
        self.encoded_vms.iter().map(read)
    }
}

#[cfg(test)]
mod tests {
    use prost_types::FileDescriptorSet;
    use prost_types::field_descriptor_proto::{Label, Type};

    use super::*;

    #[test]
    fn list_vms_response_matches_its_descriptor() {
        let files = FileDescriptorSet::decode(crate::DESCRIPTORS).unwrap().file;
        let described = files.iter().flat_map(|file| &file.message_type).find(|kind| kind.name() == "ListVmsResponse");
        let fields = described.unwrap().field.iter();
        let fields: Vec<_> =
            fields.map(|field| (field.number(), field.name(), field.label(), field.r#type())).collect();
        assert_eq!(
            fields,
            [
                (1, "vms", Label::Repeated, Type::Message),
                (2, "next_page_token", Label::Optional, Type::String),
                (3, "revision", Label::Optional, Type::Uint64),
            ]
        );
    }
}
