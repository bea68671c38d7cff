//! The bytes of one object, for the snapshot, the history and the digest.
//!
//! Release 0.2 stored one further field of volumes and of networks after the bytes of release 0.1, without a tag. These two
//! *suffixes* are part of the frozen bytes by now: the history has differences between them, so they cannot be rewritten
//! as extensions when the cluster version is raised.

use std::net::Ipv4Addr;

use berth_model::network::Network;
use berth_model::volume::Volume;
use berth_stored::layout::network::Link;
use berth_stored::{DecodeError, ExtensionReader, StoredForm};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::layout::{network, storage};

/// How an object of the type `M` becomes bytes. Every layout is one.
pub(crate) trait ObjectLayout<M> {
    fn encode(object: M) -> Vec<u8>;
    fn decode(bytes: &[u8]) -> Result<M, DecodeError>;
    /// Lowest cluster version whose state may contain this object.
    fn required_cluster_version(object: &M) -> u32;
}

impl<M, F: StoredForm<M> + Serialize + DeserializeOwned> ObjectLayout<M> for F {
    fn encode(object: M) -> Vec<u8> {
        berth_stored::encode::<F, M>(object)
    }

    fn decode(bytes: &[u8]) -> Result<M, DecodeError> {
        berth_stored::decode::<F, M>(bytes)
    }

    fn required_cluster_version(object: &M) -> u32 {
        F::required_version(object)
    }
}

/// A volume, with where it is stored as its suffix.
pub(crate) enum VolumeWithStorage {}

impl ObjectLayout<Volume> for VolumeWithStorage {
    fn encode(mut volume: Volume) -> Vec<u8> {
        let suffix = std::mem::take(&mut volume.storage);
        encode_with_suffix::<storage::Volume, _, storage::VolumeStorage, _>(volume, suffix)
    }

    fn decode(bytes: &[u8]) -> Result<Volume, DecodeError> {
        let (volume, storage) = decode_with_suffix::<storage::Volume, Volume, storage::VolumeStorage, _>(bytes)?;
        Ok(Volume { storage, ..volume })
    }

    fn required_cluster_version(volume: &Volume) -> u32 {
        storage::Volume::required_version(volume).max(storage::VolumeStorage::required_version(&volume.storage))
    }
}

/// A network, with its link as its suffix.
pub(crate) enum NetworkWithLink {}

impl ObjectLayout<Network> for NetworkWithLink {
    fn encode(mut network: Network) -> Vec<u8> {
        let link = std::mem::take(&mut network.spec.link);
        encode_with_suffix::<network::Network, _, Link, _>(network, link)
    }

    fn decode(bytes: &[u8]) -> Result<Network, DecodeError> {
        let (mut network, link) = decode_with_suffix::<network::Network, Network, Link, _>(bytes)?;
        network.spec.link = link;
        Ok(network)
    }

    fn required_cluster_version(network: &Network) -> u32 {
        network::Network::required_version(network).max(Link::required_version(&network.spec.link))
    }
}

/// In a snapshot, the next address that a network assigns precedes its link.
type NetworkInSnapshot = (network::Network, Option<Ipv4Addr>);

pub(super) fn encode_network_in_snapshot(mut network: Network, next_address: Option<Ipv4Addr>) -> Vec<u8> {
    let link = std::mem::take(&mut network.spec.link);
    encode_with_suffix::<NetworkInSnapshot, _, Link, _>((network, next_address), link)
}

pub(super) fn decode_network_in_snapshot(bytes: &[u8]) -> Result<(Network, Option<Ipv4Addr>), DecodeError> {
    let ((mut network, next_address), link) =
        decode_with_suffix::<NetworkInSnapshot, (Network, Option<Ipv4Addr>), Link, _>(bytes)?;
    network.spec.link = link;
    Ok((network, next_address))
}

/// The suffix is left out at its default, unless extensions follow: a reader would take them for the suffix.
fn encode_with_suffix<F, M, G, S>(model: M, suffix: S) -> Vec<u8>
where
    F: StoredForm<M> + Serialize,
    G: StoredForm<S> + Serialize,
    S: Default + PartialEq,
{
    let (frozen, mut extensions) = berth_stored::encode_parts::<F, M>(model);
    if suffix == S::default() && extensions.is_empty() {
        return frozen;
    }
    let suffix = G::to_stored(suffix, &mut extensions);
    extensions.append_to(berth_stored::append_frozen(frozen, &suffix))
}

fn decode_with_suffix<F, M, G, S>(bytes: &[u8]) -> Result<(M, S), DecodeError>
where
    F: StoredForm<M> + DeserializeOwned,
    G: StoredForm<S> + DeserializeOwned,
    S: Default,
{
    let (frozen, rest) = berth_stored::take_frozen::<F>(bytes)?;
    if rest.is_empty() {
        return ExtensionReader::convert(rest, |extensions| (frozen.into_model(extensions), S::default()));
    }
    let (suffix, rest) = berth_stored::take_frozen::<G>(rest)?;
    ExtensionReader::convert(rest, |extensions| (frozen.into_model(extensions), suffix.into_model(extensions)))
}

#[cfg(test)]
mod tests {
    use super::*;

    enum Tags {}

    impl Tags {
        const RANGE: std::ops::Range<u32> = 1..2;
    }

    #[derive(Clone, Copy, PartialEq, Debug)]
    struct Disk {
        size: u8,
        replicas: u8,
    }

    berth_stored::stored_struct! { StoredDisk = Disk { size: u8; #[tag(1, since = 3)] replicas: u8 } }

    #[test]
    fn suffix_is_written_whenever_extensions_follow() {
        for (replicas, suffix, bytes) in
            [(0, 0, &[9][..]), (0, 5, &[9, 5]), (2, 0, &[9, 0, 1, 0, 1, 2]), (2, 5, &[9, 5, 1, 0, 1, 2])]
        {
            let disk = Disk { size: 9, replicas };
            assert_eq!(encode_with_suffix::<StoredDisk, _, u8, u8>(disk, suffix), bytes);
            assert_eq!(decode_with_suffix::<StoredDisk, _, u8, u8>(bytes), Ok((disk, suffix)));
        }
    }
}
