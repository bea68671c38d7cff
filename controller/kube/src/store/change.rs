//! One write of one object: who makes it, and what it replaces.

use berth_model::Actor;
use berth_model::vm::Vm;

use crate::show::Found;
use crate::source::{Source, VmSource};
use crate::wire::request::Target;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Change<'a> {
    pub(crate) actor: &'a Actor,
    /// Who owns the changed fields afterwards; none if that is recorded already.
    pub(crate) manager: Option<&'a str>,
    pub(crate) target: &'a Target,
    pub(crate) current: Option<&'a Found>,
}

/// Berth's VM before the change.
pub(super) fn native_vm(change: Change<'_>) -> Option<&Vm> {
    if let Source::Vm(VmSource { vm, .. }) = &change.current?.source { vm.as_deref() } else { None }
}
