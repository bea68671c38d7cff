//! Conversions of the messages from controller to host.

use berth_model::session::{ToHost, Trust};
use berth_model::{Millis, Revision};

use super::{ConvertError, convert_each, convert_optional, convert_required, each_to_wire, parse_field};
use crate::v1;
use crate::v1::to_host::Word;

impl From<&ToHost> for v1::ToHost {
    fn from(word: &ToHost) -> Self {
        let word = match word {
            ToHost::Redirect { leader } => Word::Redirect(v1::Redirect { leader: leader.clone() }),
            ToHost::Refuse { code, message } => {
                Word::Refuse(v1::Refuse { code: code.clone(), message: message.clone() })
            }
            ToHost::Welcome(welcome) => Word::Welcome(welcome.into()),
            ToHost::DesiredSet { revision, entries } => {
                Word::DesiredSet(v1::DesiredSet { revision: revision.0, entries: each_to_wire(entries) })
            }
            ToHost::DesiredDelta { revision, entries, forgotten } => Word::DesiredDelta(v1::DesiredDelta {
                revision: revision.0,
                entries: each_to_wire(entries),
                forgotten: forgotten.iter().map(ToString::to_string).collect(),
            }),
            ToHost::HeartbeatAck { number, may_start_for } => {
                Word::HeartbeatAck(v1::HeartbeatAck { number: *number, may_start_for_ms: may_start_for.0 })
            }
            ToHost::Keeper(order) => Word::Keeper(v1::KeeperUpdate { order: order.as_ref().map(Into::into) }),
            ToHost::Proof { heartbeat, confirmed_ago } => {
                Word::Proof(v1::KeeperProof { heartbeat: *heartbeat, confirmed_ago_ms: confirmed_ago.0 })
            }
            ToHost::ReportAck { number } => Word::ReportAck(v1::ReportAck { number: *number }),
            ToHost::Controllers { addresses } => Word::Controllers(v1::Controllers { addresses: addresses.clone() }),
            ToHost::Trust(Trust { authorities, revoked }) => {
                let one =
                    |(name, from): &(String, Revision)| v1::EndedController { name: name.clone(), from_epoch: from.0 };
                Word::Trust(v1::Trust { authorities: authorities.clone(), ended: revoked.iter().map(one).collect() })
            }
        };
        Self { word: Some(word) }
    }
}

impl TryFrom<v1::ToHost> for ToHost {
    type Error = ConvertError;

    fn try_from(wire: v1::ToHost) -> Result<Self, ConvertError> {
        let v1::ToHost { word } = wire;
        Ok(match word.ok_or_else(|| ConvertError::missing("word"))? {
            Word::Redirect(v1::Redirect { leader }) => Self::Redirect { leader },
            Word::Refuse(v1::Refuse { code, message }) => Self::Refuse { code, message },
            Word::Welcome(welcome) => Self::Welcome(convert_required(Some(welcome), "welcome")?),
            Word::DesiredSet(v1::DesiredSet { revision, entries }) => Self::DesiredSet {
                revision: Revision(revision),
                entries: convert_each(entries, "desired_set.entries")?,
            },
            Word::DesiredDelta(v1::DesiredDelta { revision, entries, forgotten }) => Self::DesiredDelta {
                revision: Revision(revision),
                entries: convert_each(entries, "desired_delta.entries")?,
                forgotten: forgotten
                    .iter()
                    .enumerate()
                    .map(|(at, uid)| parse_field(uid, &format!("desired_delta.forgotten[{at}]")))
                    .collect::<Result<_, _>>()?,
            },
            Word::HeartbeatAck(v1::HeartbeatAck { number, may_start_for_ms }) => {
                Self::HeartbeatAck { number, may_start_for: Millis(may_start_for_ms) }
            }
            Word::Keeper(v1::KeeperUpdate { order }) => Self::Keeper(convert_optional(order, "keeper.order")?),
            Word::Proof(v1::KeeperProof { heartbeat, confirmed_ago_ms }) => {
                Self::Proof { heartbeat, confirmed_ago: Millis(confirmed_ago_ms) }
            }
            Word::ReportAck(v1::ReportAck { number }) => Self::ReportAck { number },
            Word::Controllers(v1::Controllers { addresses }) => Self::Controllers { addresses },
            Word::Trust(v1::Trust { authorities, ended }) => {
                let one = |v1::EndedController { name, from_epoch }| (name, Revision(from_epoch));
                Self::Trust(Trust { authorities, revoked: ended.into_iter().map(one).collect() })
            }
        })
    }
}
