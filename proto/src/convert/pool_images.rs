//! Conversions of the tasks about the copies of images in a pool.

use berth_model::Revision;
use berth_model::storage::{PoolImageWork, PoolRef, Work};

use super::{ConvertError, convert_optional, convert_required, parse_field};
use crate::v1;
use crate::v1::host_pool_images::Work as WireWork;

pub(super) fn to_wire(pool: &PoolRef, work: &PoolImageWork) -> v1::HostPoolImages {
    let (work, revision, from) = match work {
        PoolImageWork::Store { digest, revision, from } => {
            (WireWork::Store(digest.to_string()), revision.0, from.as_ref().map(Into::into))
        }
        PoolImageWork::Fetch(digest) => (WireWork::Fetch(digest.to_string()), 0, None),
        PoolImageWork::RemoveOthers { keep, revision } => {
            (WireWork::Keep(v1::HostNames { items: keep.iter().map(ToString::to_string).collect() }), revision.0, None)
        }
    };
    v1::HostPoolImages { pool: Some(pool.into()), work: Some(work), revision, from }
}

pub(super) fn from_wire(wire: v1::HostPoolImages) -> Result<Work, ConvertError> {
    let v1::HostPoolImages { pool, work, revision, from } = wire;
    let revision = Revision(revision);
    let work = match work.ok_or_else(|| ConvertError::missing("pool_images.work"))? {
        WireWork::Store(digest) => PoolImageWork::Store {
            digest: parse_field(&digest, "pool_images.store")?,
            revision,
            from: convert_optional(from, "pool_images.from")?,
        },
        WireWork::Fetch(digest) => PoolImageWork::Fetch(parse_field(&digest, "pool_images.fetch")?),
        WireWork::Keep(digests) => {
            let keep = digests.items.iter().map(|digest| parse_field(digest, "pool_images.keep"));
            PoolImageWork::RemoveOthers { keep: keep.collect::<Result<_, _>>()?, revision }
        }
    };
    Ok(Work::PoolImages { pool: convert_required(pool, "pool_images.pool")?, work })
}
