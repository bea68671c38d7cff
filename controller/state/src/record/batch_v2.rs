//! Version 2 of a log entry. It can contain commands that were added after release 0.1, whose members halt at it.
//!
//! It is written only where a batch needs it. So members of release 0.1 can read everything until the cluster version
//! is raised.

use berth_model::{Name, RequestId, Timestamp, VmUid};
use serde::{Deserialize, Serialize};

use super::stored::StoredForm;
use super::{RecordError, kind, v1};
use crate::command;

pub(super) const VERSION: u16 = 2;

#[derive(Debug, Serialize, Deserialize)]
struct Batch {
    at: Timestamp,
    commands: Vec<Command>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Command {
    request: Option<(RequestId, [u8; 32])>,
    actor: v1::Actor,
    body: Body,
}

#[derive(Debug, Serialize, Deserialize)]
enum Body {
    /// A command that version 1 can represent too.
    Earlier(Box<v1::Body>),
    RaiseClusterVersion {
        to: u32,
    },
    ResizeVm {
        vm: VmUid,
        spec: Box<v1::VmSpec>,
        resources: Box<v1::Resources>,
        expect: v1::Expect,
    },
    RenameVm {
        vm: VmUid,
        name: Name,
        expect: v1::Expect,
    },
    /// A command with requested addresses for its NICs, in their order.
    WithAddresses {
        addresses: Vec<Option<[u8; 4]>>,
        body: Box<Self>,
    },
    Storage(Box<super::storage::Command>),
    Kube(Box<super::kube::Command>),
    Transaction(Vec<Command>),
    CreateNetwork {
        network: Box<v1::NewNetwork>,
        mtu: Option<u16>,
        transport: super::network::Transport,
    },
    Network(Box<super::network::Command>),
}

/// Whether version 1 cannot represent the batch, or members that know only version 1 must not read beyond it.
pub(super) fn is_needed(batch: &command::Batch) -> bool {
    batch.commands.iter().any(|command| match command.body {
        command::Body::Bootstrap { version, .. } => version > 1,
        command::Body::RaiseClusterVersion { .. } => true,
        _ => command.body.required_cluster_version() > 1,
    })
}

pub(super) fn encode(batch: &command::Batch) -> Result<Vec<u8>, RecordError> {
    let command::Batch { proposed_at: at, commands } = batch.clone();
    Ok(berth_frame::encode_value(kind::BATCH, VERSION, &Batch { at, commands: StoredForm::to_stored(commands) })?)
}

pub(super) fn decode(bytes: &[u8]) -> Result<command::Batch, RecordError> {
    let Batch { at, commands } = berth_frame::decode_value(kind::BATCH, VERSION, bytes)?;
    Ok(command::Batch { proposed_at: at, commands: commands.into_model() })
}

impl StoredForm<command::Command> for Command {
    fn to_stored(command::Command { request, actor, body }: command::Command) -> Self {
        Self { request, actor: StoredForm::to_stored(actor), body: StoredForm::to_stored(body) }
    }

    fn into_model(self) -> command::Command {
        command::Command { request: self.request, actor: self.actor.into_model(), body: self.body.into_model() }
    }
}

impl StoredForm<command::Body> for Body {
    fn to_stored(living: command::Body) -> Self {
        let addresses: Vec<_> = living.nic_specs().iter().map(|nic| nic.v4.map(|v4| v4.octets())).collect();
        let body = match living {
            command::Body::RaiseClusterVersion { version: to } => Self::RaiseClusterVersion { to },
            command::Body::ResizeVm { vm, spec, resources, expect } => Self::ResizeVm {
                vm,
                spec: Box::new(StoredForm::to_stored(*spec)),
                resources: Box::new(StoredForm::to_stored(*resources)),
                expect: StoredForm::to_stored(expect),
            },
            command::Body::RenameVm { vm, name, expect } => {
                Self::RenameVm { vm, name, expect: StoredForm::to_stored(expect) }
            }
            command::Body::Storage(command) => Self::Storage(Box::new(StoredForm::to_stored(*command))),
            command::Body::Kube(command) => Self::Kube(Box::new(StoredForm::to_stored(*command))),
            command::Body::Transaction { steps } => Self::Transaction(StoredForm::to_stored(steps)),
            command::Body::CreateNetwork { network } if network.has_link_settings() => Self::CreateNetwork {
                mtu: network.mtu,
                transport: StoredForm::to_stored(network.transport.clone()),
                network: Box::new(StoredForm::to_stored(*network)),
            },
            command::Body::Network(command) => Self::Network(Box::new(StoredForm::to_stored(*command))),
            earlier => Self::Earlier(Box::new(StoredForm::to_stored(earlier))),
        };
        if addresses.iter().all(Option::is_none) {
            body
        } else {
            Self::WithAddresses { addresses, body: Box::new(body) }
        }
    }

    fn into_model(self) -> command::Body {
        match self {
            Self::RaiseClusterVersion { to } => command::Body::RaiseClusterVersion { version: to },
            Self::ResizeVm { vm, spec, resources, expect } => command::Body::ResizeVm {
                vm,
                spec: Box::new((*spec).into_model()),
                resources: Box::new((*resources).into_model()),
                expect: expect.into_model(),
            },
            Self::RenameVm { vm, name, expect } => command::Body::RenameVm { vm, name, expect: expect.into_model() },
            Self::Storage(command) => command::Body::Storage(Box::new((*command).into_model())),
            Self::Kube(command) => command::Body::Kube(Box::new((*command).into_model())),
            Self::Transaction(steps) => command::Body::Transaction { steps: steps.into_model() },
            Self::CreateNetwork { network, mtu, transport } => {
                let network = command::NewNetwork { mtu, transport: transport.into_model(), ..(*network).into_model() };
                command::Body::CreateNetwork { network: Box::new(network) }
            }
            Self::Network(command) => command::Body::Network(Box::new((*command).into_model())),
            Self::Earlier(earlier) => (*earlier).into_model(),
            Self::WithAddresses { addresses, body } => {
                let mut body: command::Body = (*body).into_model();
                for (nic, v4) in body.nic_specs_mut().iter_mut().zip(addresses) {
                    nic.v4 = v4.map(Into::into);
                }
                body
            }
        }
    }
}
