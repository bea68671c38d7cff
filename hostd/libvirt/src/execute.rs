//! Operations on domains: define and start, shut down, force off, undefine. It makes no decisions.
//!
//! Every operation is idempotent and checks the domain first. It finds the domain by the UUID that belongs to the VM, and
//! changes it only if it has the metadata of this cluster and VM (invariant: Foreign domains are untouched).

use std::time::Duration;

use berth_host::backend::{BackendError, ObservedDomain};
use berth_host::shared_cpus::CpuAffinity;
use berth_host::step::{DomainMetadata, DomainSpec};
use berth_model::host::ThreadSet;
use berth_model::{ClusterId, VmUid};
use virt::domain::Domain;
use virt::error::{Error, ErrorNumber};
use virt_sys as sys;

use crate::capabilities::Capabilities;
use crate::connection::{Connection, LazyConnection, init_libvirt};
use crate::ffi;
use crate::inspect::{DomainAccessError, read_facts};
use crate::killpoint::reached;
use crate::live_xml;
use crate::metadata::{self, StoredMetadata};
use crate::scan::{self, DomainOwnership};
use crate::verify;
use crate::xml::{self, RenderedDomain, VmFiles};

/// At the start, every hugepage is written once. That takes a second for a few gigabytes, and minutes for a large VM.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(600);

/// libvirt waits up to 15 s for QEMU to end, then kills it and waits up to 30 s more.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(90);

/// Scanning several hundred domains takes much less than a second.
const SCAN_TIMEOUT: Duration = Duration::from_secs(30);

/// Options of the backend.
#[derive(Clone, Debug)]
pub struct Options {
    /// Connection URI of libvirt, such as `qemu:///system`.
    pub uri: String,
    /// The cluster of this host. Domains of other clusters are foreign.
    pub cluster: ClusterId,
}

/// What happens to the TPM state, which libvirt stores for a guest, when the domain is undefined.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TpmStatePolicy {
    /// Keep it, because the VM's disk is kept.
    Keep,
    /// Delete it, because the VM's disk is deleted.
    Delete,
}

/// The domains of this host's libvirt. Calls block, so make them from a bounded thread pool.
#[derive(Clone, Debug)]
pub struct LibvirtBackend {
    options: Options,
    operation_connection: LazyConnection,
    query_connection: LazyConnection,
    stats_connection: LazyConnection,
    guest_connection: LazyConnection,
    /// For jobs on disks, which must not wait for the start of another VM while their guest is paused.
    pub(crate) block_connection: LazyConnection,
    /// For the checks after a pause, of which there may be one for each VM at once.
    pub(crate) interrupt_connection: LazyConnection,
}

impl LibvirtBackend {
    /// Creates the backend. It connects when it is first used, and again when the connection was lost.
    pub fn new(options: Options) -> Self {
        init_libvirt();
        let operations = LazyConnection::new(&options.uri, "operations");
        let scans = LazyConnection::new(&options.uri, "scan");
        let statistics = LazyConnection::new(&options.uri, "statistics");
        let guests = LazyConnection::new(&options.uri, "guests");
        Self {
            block_connection: LazyConnection::new(&options.uri, "disks"),
            interrupt_connection: LazyConnection::new(&options.uri, "interrupts"),
            options,
            operation_connection: operations,
            query_connection: scans,
            stats_connection: statistics,
            guest_connection: guests,
        }
    }

    pub const fn options(&self) -> &Options {
        &self.options
    }

    /// Connection for queries, which change nothing.
    pub(crate) fn query_connection(&self) -> LazyConnection {
        self.query_connection.clone()
    }

    /// Connection for statistics, which may have to wait for a QEMU that hangs.
    pub(crate) fn stats_connection(&self) -> LazyConnection {
        self.stats_connection.clone()
    }

    /// Connection for calls that wait for a guest.
    pub(crate) fn guest_connection(&self) -> LazyConnection {
        self.guest_connection.clone()
    }

    /// All domains with this cluster's metadata, sorted by VM.
    pub fn scan(&self) -> Result<Vec<ObservedDomain>, BackendError> {
        let (link, cluster) = (self.query_connection.clone(), self.options.cluster);
        self.query_connection.call(SCAN_TIMEOUT, move |connection| scan::scan_domains(connection, &link, cluster))
    }

    /// Versions of libvirt and QEMU as texts: `libvirt 11.3.0`, `QEMU 10.0.2`.
    pub fn versions(&self) -> Result<Vec<String>, BackendError> {
        let link = self.query_connection.clone();
        self.query_connection.call(SCAN_TIMEOUT, move |connection| {
            let failed =
                |error| link.backend_error("VersionUnknown", "reading the versions of libvirt and QEMU", &error);
            let text = |name: &str, number: u32| {
                format!("{name} {}.{}.{}", number / 1_000_000, number / 1000 % 1000, number % 1000)
            };
            let libvirt = connection.get_lib_version().map_err(failed)?;
            let qemu = connection.get_hyp_version().map_err(failed)?;
            Ok(vec![text("libvirt", libvirt), text("QEMU", qemu)])
        })
    }

    /// Defines the domain and starts it. Its files must exist.
    ///
    /// Does nothing if the domain is already running with the same metadata. Replaces the definition if the domain is not
    /// running. Fails if it is running for another placement, because only the agent may decide to stop it.
    pub fn start(
        &self,
        spec: &DomainSpec,
        files: &VmFiles,
        capabilities: &Capabilities,
    ) -> Result<RenderedDomain, BackendError> {
        let what = format!("starting VM {} ({})", spec.metadata.name, spec.metadata.vm);
        let rendered = xml::render(spec, files, capabilities).map_err(|error| start_error(&what, error.to_string()))?;
        let (link, cluster, desired, definition) =
            (self.operation_connection.clone(), self.options.cluster, spec.metadata.clone(), rendered.xml.clone());
        if desired.cluster != cluster {
            return Err(start_error(
                &what,
                format!("it belongs to cluster {}, but this host to cluster {cluster}", desired.cluster),
            ));
        }
        self.operation_connection.call(START_TIMEOUT, move |connection| {
            let failed = |error: &Error| link.backend_error("StartFailed", &what, error);
            if let Some(FoundDomain { domain, metadata }) =
                find_domain(connection, &link, cluster, desired.vm, &what)?
                && domain.is_active().map_err(|error| failed(&error))?
            {
                return check_same_placement(&what, &desired, &metadata);
            }
            let domain = Domain::define_xml(connection, &definition).map_err(|error| failed(&error))?;
            reached("start: its definition");
            match domain.create() {
                Ok(_) => {
                    reached("start: its domain");
                    tracing::info!(vm.id = %desired.vm, vm.name = %desired.name, stamp = %desired.stamp, "domain started");
                    // The VM is running. Its metadata still says that it was not verified, so the agent verifies it
                    // later.
                    if let Err(error) = verify_domain(&domain, &definition, &link, &what) {
                        tracing::warn!(
                            vm.id = %desired.vm, %error,
                            "cannot compare the started domain with its definition; trying again later"
                        );
                    }
                    Ok(())
                }
                Err(error) => Err(failed(&error)),
            }
        })?;
        Ok(rendered)
    }

    /// Compares the running domain with its definition, and stores the differences in its metadata. Does nothing if the
    /// VM is not running or does not exist.
    pub fn verify_domain(&self, vm: VmUid) -> Result<(), BackendError> {
        let (link, cluster) = (self.operation_connection.clone(), self.options.cluster);
        self.operation_connection.call(OPERATION_TIMEOUT, move |connection| {
            let what = format!("verifying the domain of VM {vm}");
            let Some(FoundDomain { domain, .. }) = find_domain(connection, &link, cluster, vm, &what)? else {
                return Ok(());
            };
            let failed = |error: &Error| link.backend_error("ReadBackFailed", &what, error);
            if !domain.is_active().map_err(|error| failed(&error))? {
                return Ok(());
            }
            let definition = domain.get_xml_desc(sys::VIR_DOMAIN_XML_INACTIVE).map_err(|error| failed(&error))?;
            verify_domain(&domain, &definition, &link, &what)
        })
    }

    /// Moves a running VM to other CPU threads, now and after its next start. Does nothing if the VM is not running or does
    /// not exist.
    pub fn repin(&self, vm: VmUid, affinity: &CpuAffinity) -> Result<(), BackendError> {
        let CpuAffinity { vcpus, emulator, iothreads } = affinity.clone();
        self.run_on_domain(vm, "RepinFailed", "changing the CPU threads of", move |domain| -> Result<(), Error> {
            let flags = sys::VIR_DOMAIN_AFFECT_LIVE | sys::VIR_DOMAIN_AFFECT_CONFIG;
            if let Some(threads) = vcpus.as_ref().map(encode_cpu_map) {
                for vcpu in 0..domain.get_vcpus_flags(0)? {
                    domain.pin_vcpu_flags(vcpu, &threads, flags)?;
                }
            }
            domain.pin_emulator(&encode_cpu_map(&emulator), flags)?;
            if let Some(mut threads) = iothreads.as_ref().map(encode_cpu_map) {
                for (iothread, _) in ffi::iothread_pins(domain)? {
                    ffi::pin_iothread(domain, iothread, &mut threads, flags)?;
                }
            }
            Ok(())
        })
    }

    /// Asks the guest to shut down, by the ACPI power button. Does nothing if the VM is not running or does not exist.
    pub fn shutdown(&self, vm: VmUid) -> Result<(), BackendError> {
        self.run_on_domain(vm, "ShutdownFailed", "shutting down", |domain| {
            // The request would wait for 30 s, and fail. The grace period ends without it.
            if crate::hung::is_hung(domain) {
                return Ok(());
            }
            domain.shutdown_flags(sys::VIR_DOMAIN_SHUTDOWN_ACPI_POWER_BTN).map(drop)
        })
    }

    /// Stops the domain immediately. Does nothing if the VM is not running or does not exist.
    pub fn force_off(&self, vm: VmUid) -> Result<(), BackendError> {
        self.run_on_domain(vm, "ForceOffFailed", "forcing off", |domain| {
            domain.destroy_flags(sys::VIR_DOMAIN_DESTROY_DEFAULT).map(drop)
        })
    }

    /// Pauses the guest. Does nothing if the VM is not running or is already paused.
    pub fn pause(&self, vm: VmUid) -> Result<(), BackendError> {
        self.run_on_domain(vm, "PauseFailed", "pausing", |domain| match domain.get_state()? {
            (sys::VIR_DOMAIN_PAUSED, _) => Ok(()),
            _ => domain.suspend().map(drop),
        })
    }

    /// Resumes a paused guest. Does nothing if the VM is not paused.
    pub fn resume(&self, vm: VmUid) -> Result<(), BackendError> {
        let resume = |domain: &Domain| match domain.get_state()? {
            (sys::VIR_DOMAIN_PAUSED, _) => domain.resume().map(drop),
            (sys::VIR_DOMAIN_PMSUSPENDED, _) => domain.pm_wakeup(0).map(drop),
            _ => Ok(()),
        };
        self.continue_guest(vm, || self.run_on_domain(vm, "ResumeFailed", "resuming", resume))
    }

    /// Resets the machine like its reset button. Does nothing if the VM is not running.
    pub fn reset(&self, vm: VmUid) -> Result<(), BackendError> {
        self.run_on_domain(vm, "ResetFailed", "resetting", |domain| domain.reset().map(drop))
    }

    /// Removes the definition and the data that libvirt stores with it. Does nothing if the domain does not exist. Fails
    /// if it is still running.
    pub fn undefine(&self, vm: VmUid, state: TpmStatePolicy) -> Result<(), BackendError> {
        let (link, cluster) = (self.operation_connection.clone(), self.options.cluster);
        self.operation_connection.call(OPERATION_TIMEOUT, move |connection| {
            let what = format!("removing the definition of VM {vm}");
            let Some(FoundDomain { domain, .. }) = find_domain(connection, &link, cluster, vm, &what)? else {
                return Ok(());
            };
            let failed = |error: &Error| link.backend_error("UndefineFailed", &what, error);
            if domain.is_active().map_err(|error| failed(&error))? {
                let reason = "it is still running; it is forced off before the next attempt".to_owned();
                return Err(BackendError::Failed { reason: "UndefineFailed", operation: what, message: reason });
            }
            let everything = sys::VIR_DOMAIN_UNDEFINE_MANAGED_SAVE
                | sys::VIR_DOMAIN_UNDEFINE_SNAPSHOTS_METADATA
                | sys::VIR_DOMAIN_UNDEFINE_CHECKPOINTS_METADATA
                // UEFI variables are stored with the disk and deleted with it.
                | sys::VIR_DOMAIN_UNDEFINE_KEEP_NVRAM
                | match state {
                    TpmStatePolicy::Keep => sys::VIR_DOMAIN_UNDEFINE_KEEP_TPM,
                    TpmStatePolicy::Delete => sys::VIR_DOMAIN_UNDEFINE_TPM,
                };
            match domain.undefine_flags(everything) {
                Ok(()) => Ok(()),
                Err(error) if error.code() == ErrorNumber::NoDomain => Ok(()),
                Err(error) => Err(failed(&error)),
            }
        })
    }

    /// Whether the VM has a domain, running or only defined.
    pub fn has_domain(&self, vm: VmUid) -> Result<bool, BackendError> {
        let (link, cluster) = (self.query_connection.clone(), self.options.cluster);
        self.query_connection.call(SCAN_TIMEOUT, move |connection| {
            Ok(find_domain(connection, &link, cluster, vm, &format!("looking for VM {vm}"))?.is_some())
        })
    }

    /// Runs `act` on the running domain of `vm`. Does nothing if the domain does not exist or is not running.
    pub(crate) fn run_on_domain<E: Into<DomainAccessError>>(
        &self,
        vm: VmUid,
        reason: &'static str,
        verb: &'static str,
        act: impl FnOnce(&Domain) -> Result<(), E> + Send + 'static,
    ) -> Result<(), BackendError> {
        let (link, cluster) = (self.operation_connection.clone(), self.options.cluster);
        self.operation_connection.call(OPERATION_TIMEOUT, move |connection| {
            let what = format!("{verb} VM {vm}");
            let Some(FoundDomain { domain, .. }) = find_domain(connection, &link, cluster, vm, &what)? else {
                return Ok(());
            };
            let failed = |error: &Error| link.backend_error(reason, &what, error);
            if !is_running(&domain).map_err(|error| failed(&error))? {
                return Ok(());
            }
            match act(&domain).map_err(Into::into) {
                Ok(()) => Ok(()),
                // If the domain stopped in the meantime, there is nothing left to do.
                Err(DomainAccessError::Unexpected(_)) if matches!(is_running(&domain), Ok(false)) => Ok(()),
                Err(DomainAccessError::Unexpected(message)) => {
                    Err(BackendError::Failed { reason, operation: what, message })
                }
                Err(DomainAccessError::Libvirt(error)) if error.code() == ErrorNumber::NoDomain => Ok(()),
                Err(DomainAccessError::Libvirt(error)) => match is_running(&domain) {
                    Ok(false) => Ok(()),
                    _ => Err(failed(&error)),
                },
            }
        })
    }
}

/// A transient domain vanishes when it stops.
pub(crate) fn is_running(domain: &Domain) -> Result<bool, Error> {
    match domain.is_active() {
        Err(error) if error.code() == ErrorNumber::NoDomain => Ok(false),
        other => other,
    }
}

/// Compares a running domain with this definition, and stores the differences in its metadata.
fn verify_domain(domain: &Domain, definition: &str, link: &LazyConnection, what: &str) -> Result<(), BackendError> {
    let unexpected =
        |reason: String| BackendError::Failed { reason: "ReadBackFailed", operation: what.to_owned(), message: reason };
    let facts = read_facts(domain).map_err(|error| error.into_backend_error(link, what))?;
    let differences = verify::find_differences(definition, &facts).map_err(|error| unexpected(error.to_string()))?;
    for sentence in &differences {
        tracing::warn!(
            domain = domain.get_name().unwrap_or_default(),
            "domain differs from its definition: {sentence}"
        );
    }
    let document = roxmltree::Document::parse(definition).map_err(|error| unexpected(error.to_string()))?;
    let marked = match StoredMetadata::read(document.root_element()) {
        Some(Ok(marked)) => StoredMetadata { differences: Some(differences), ..marked },
        Some(Err(error)) => return Err(unexpected(error.to_string())),
        None => return Err(unexpected("its definition has no Berth metadata".to_owned())),
    };
    let element = marked.to_replacement_element().render().map_err(|error| unexpected(error.to_string()))?;
    let kind = sys::VIR_DOMAIN_METADATA_ELEMENT.cast_signed();
    let flags = sys::VIR_DOMAIN_AFFECT_LIVE | sys::VIR_DOMAIN_AFFECT_CONFIG;
    domain
        .set_metadata(kind, Some(&element), Some("berth"), Some(metadata::NAMESPACE), flags)
        .map(drop)
        .map_err(|error| link.backend_error("ReadBackFailed", what, &error))
}

/// CPU threads in libvirt's format: one bit for each.
fn encode_cpu_map(threads: &ThreadSet) -> Vec<u8> {
    let mut map = Vec::new();
    for thread in threads.iter() {
        let (byte, bit) = (thread.0 as usize / 8, thread.0 % 8);
        if map.len() <= byte {
            map.resize(byte + 1, 0);
        }
        map[byte] |= 1 << bit;
    }
    map
}

/// A domain of this cluster, with its metadata.
pub(crate) struct FoundDomain {
    pub(crate) domain: Domain,
    pub(crate) metadata: DomainMetadata,
}

/// The domain of `vm`, if it exists. Fails if a domain has its UUID but not its metadata (invariant: Foreign domains are
/// untouched).
pub(crate) fn find_domain(
    connection: &Connection,
    link: &LazyConnection,
    cluster: ClusterId,
    vm: VmUid,
    what: &str,
) -> Result<Option<FoundDomain>, BackendError> {
    let read_state = || {
        let domain = Domain::lookup_by_uuid_string(connection, &metadata::domain_uuid(cluster, vm))?;
        let xml = live_xml::read(&domain)?;
        Ok((domain, xml))
    };
    let (domain, xml) = match read_state() {
        Ok(found) => found,
        Err(error) => {
            let error: Error = error;
            return match error.code() {
                ErrorNumber::NoDomain => Ok(None),
                _ => Err(link.backend_error("LookupFailed", what, &error)),
            };
        }
    };
    match scan::read_domain(cluster, &xml) {
        DomainOwnership::Own(own) => Ok(Some(FoundDomain { domain, metadata: own.stored_metadata.metadata })),
        DomainOwnership::Foreign | DomainOwnership::InvalidMetadata(_) => Err(BackendError::Failed {
            reason: "ForeignDomain",
            operation: what.to_owned(),
            message: format!(
                "a libvirt domain has the UUID of this VM, but another name or no valid Berth metadata, so Berth does not \
                 touch it: inspect it with `virsh dumpxml {}`; if it is not needed, stop and undefine it",
                metadata::domain_uuid(cluster, vm)
            ),
        }),
    }
}

fn check_same_placement(what: &str, desired: &DomainMetadata, found: &DomainMetadata) -> Result<(), BackendError> {
    if desired == found {
        return Ok(());
    }
    let reason = format!(
        "it is already running, started by placement {} with restart count {} instead of placement {} with {}",
        found.stamp, found.restart_count, desired.stamp, desired.restart_count
    );
    Err(start_error(what, reason))
}

fn start_error(what: &str, reason: String) -> BackendError {
    BackendError::Failed { reason: "StartFailed", operation: what.to_owned(), message: reason }
}
