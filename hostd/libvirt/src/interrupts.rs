//! Repeats an interrupt that QEMU has lost while it paused a guest (decision 52).
//!
//! An IOThread sends the interrupt for a request only after it has counted the request as done. A pause may close the
//! interrupt's eventfd in between. The guest then waits for that request for ever.

mod process;

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use berth_host::backend::BackendError;
use berth_model::VmUid;
use serde_json::json;
use virt::domain::Domain;
use virt_sys as sys;

use self::process::{Devices, QemuProcess};
use crate::block::{monitor, unexpected};
use crate::execute::{LibvirtBackend, find_domain, is_running};
use crate::inspect::{DomainAccessError, array_items};

/// A guest that needs longer only gets an interrupt too many.
const TIME_TO_ANSWER: Duration = Duration::from_millis(500);
/// Libvirt lets a command wait for 30 s while the guest migrates.
const CALL_TIMEOUT: Duration = Duration::from_secs(40);

/// How far a guest has read each queue that holds further results. The keys are the path of a device and a queue's number.
type UnreadQueues = BTreeMap<(String, u64), u64>;

impl LibvirtBackend {
    /// Runs a call that may continue a paused guest, and then watches its disks in the background.
    pub(crate) fn continue_guest<T>(&self, vm: VmUid, call: impl FnOnce() -> T) -> T {
        // A paused QEMU has no eventfds for the interrupts of disks, so none of them is among these.
        let devices = QemuProcess::of(vm).map_or_default(|qemu| qemu.devices());
        let result = call();
        if let Some(qemu) = QemuProcess::of(vm) {
            let backend = self.clone();
            let watch = move || backend.repeat_lost_interrupts(vm, &qemu, &devices);
            if let Err(error) = thread::Builder::new().name("interrupts".to_owned()).spawn(watch) {
                tracing::warn!(vm.id = %vm, %error, "cannot check whether the guest waits for a lost interrupt");
            }
        }
        result
    }

    fn repeat_lost_interrupts(&self, vm: VmUid, qemu: &QemuProcess, devices: &Devices) {
        match self.has_stuck_queue(vm) {
            Ok(true) => {}
            Ok(false) => return,
            // QEMU may change these commands at any release.
            Err(error) => tracing::info!(vm.id = %vm, %error, "cannot check whether the guest has missed an interrupt"),
        }
        match qemu.signal_eventfds(devices) {
            Ok(()) => tracing::info!(vm.id = %vm, "repeated the interrupts of the guest's disks after a pause"),
            Err(error) => {
                tracing::warn!(vm.id = %vm, %error, "cannot repeat an interrupt; a disk of the guest may hang");
            }
        }
    }

    fn has_stuck_queue(&self, vm: VmUid) -> Result<bool, BackendError> {
        let earlier = self.unread_queues(vm)?;
        if earlier.is_empty() {
            return Ok(false);
        }
        thread::sleep(TIME_TO_ANSWER);
        Ok(self.unread_queues(vm)?.iter().any(|(queue, position)| earlier.get(queue) == Some(position)))
    }

    fn unread_queues(&self, vm: VmUid) -> Result<UnreadQueues, BackendError> {
        let (link, cluster) = (self.interrupt_connection.clone(), self.options().cluster);
        let operation = format!("reading the disk queues of VM {vm}");
        self.interrupt_connection.call(CALL_TIMEOUT, move |connection| {
            let Some(found) = find_domain(connection, &link, cluster, vm, &operation)? else {
                return Ok(UnreadQueues::new());
            };
            match read_unread_queues(&found.domain) {
                Err(_) if matches!(is_running(&found.domain), Ok(false)) => Ok(UnreadQueues::new()),
                result => result.map_err(|error| error.into_backend_error(&link, &operation)),
            }
        })
    }
}

/// None if the guest does not run: it is watched again when it continues.
fn read_unread_queues(domain: &Domain) -> Result<UnreadQueues, DomainAccessError> {
    let mut unread = UnreadQueues::new();
    if domain.get_state()?.0 != sys::VIR_DOMAIN_RUNNING {
        return Ok(unread);
    }
    let deadline = Instant::now() + CALL_TIMEOUT;
    let disks = monitor(domain, "query-block", &json!({}))?;
    let paths = array_items(&disks).filter_map(|disk| disk["qdev"].as_str());
    for path in paths.filter(|path| path.ends_with("/virtio-backend")) {
        let count = monitor(domain, "qom-get", &json!({ "path": path, "property": "num-queues" }))?;
        for queue in 0..count.as_u64().ok_or_else(|| unexpected(format!("{path} has {count} queues")))? {
            // A QEMU that its guest has taken over may claim any number.
            if Instant::now() > deadline {
                return Err(unexpected("it has too many queues"));
            }
            if let Some(position) = position_if_unread(domain, path, queue)? {
                unread.insert((path.to_owned(), queue), position);
            }
        }
    }
    Ok(unread)
}

/// A driver notes behind its ring of requests how many results it has read: `used_event` in the specification of virtio.
fn position_if_unread(domain: &Domain, path: &str, queue: u64) -> Result<Option<u64>, DomainAccessError> {
    const RING_HEADER_BYTES: u64 = 4;
    const RING_ENTRY_BYTES: u64 = 2;
    let status = monitor(domain, "x-query-virtio-queue-status", &json!({ "path": path, "queue": queue }))?;
    let number = |name: &str| status[name].as_u64().ok_or_else(|| unexpected(format!("a queue has no {name}")));
    let ring = number("vring-avail")?;
    if ring == 0 {
        return Ok(None);
    }
    let ring_bytes = number("vring-num")?.saturating_mul(RING_ENTRY_BYTES).saturating_add(RING_HEADER_BYTES);
    let address = ring.saturating_add(ring_bytes);
    let answer = monitor(domain, "human-monitor-command", &json!({ "command-line": format!("xp /1hu {address:#x}") }))?;
    let position = answer.as_str().and_then(|line| line.split_once(':')?.1.trim().parse().ok());
    let position: u64 = position.ok_or_else(|| unexpected(format!("reading a queue gave {answer}")))?;
    Ok((position != number("used-idx")?).then_some(position))
}
