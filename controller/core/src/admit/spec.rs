//! Validates the parts of a VM's spec and fills in defaults. Errors name the field.

use berth_model::image::{Image, ImageRef};
use berth_model::instancetype::PreferenceSpec;
use berth_model::vm::{
    CpuShape, DeviceDemand, Guest, GuestSystem, NumaPolicy, Performance, SeedFormat, SmtPolicy, Tuning, VmSpec,
    budget::MachineLimitExceeded,
};
use berth_model::{Bytes, Meta, Millis, Name, PageSize};
use berth_state::Cluster;

use super::fields::truncated;
use crate::error::{Error, ErrorKind};

/// CPUs and memory, either from an instance type or from numbers.
pub(super) fn resolve_size(
    view: &Cluster,
    instance_type: Option<&str>,
    cpus: Option<u32>,
    memory: Option<u64>,
) -> Result<(Option<Name>, u32, Bytes), Error> {
    let (instance_type, cpus, memory) = match instance_type.filter(|name| !name.is_empty()) {
        Some(requested) => {
            let found = view.instance_types.get(requested).ok_or_else(|| {
                let names: Vec<_> = view.instance_types.keys().take(20).map(Name::as_str).collect();
                let shown = truncated(requested);
                Error::invalid("BE-1002", format!("unknown instance type {shown:?}"))
                    .hint(format!("available types are {}", names.join(", ")))
            })?;
            let (name, has) = (&found.meta.name, &found.spec);
            // Exported VMs have both.
            if cpus.is_some_and(|cpus| cpus != has.cpus) || memory.is_some_and(|memory| memory != has.memory.0) {
                let message = format!(
                    "instance type {name} has {} CPUs and {}, but the request has other cpus or memory",
                    has.cpus, has.memory
                );
                return Err(Error::invalid("BE-1007", message).hint("give either the instance type or cpus and memory"));
            }
            (Some(name.clone()), has.cpus, has.memory)
        }
        None => {
            let cpus = cpus.ok_or_else(|| missing_field_error("cpus"))?;
            let memory = memory.ok_or_else(|| missing_field_error("memory"))?;
            (None, cpus, Bytes(memory))
        }
    };
    check_size_limits(cpus, memory)?;
    Ok((instance_type, cpus, memory))
}

/// Whether any VM can have this size.
pub(super) fn check_size_limits(cpus: u32, memory: Bytes) -> Result<(), Error> {
    if cpus == 0 || cpus > VmSpec::MAX_CPUS {
        return Err(Error::invalid("BE-1003", format!("cpus is {cpus}; it must be from 1 to {}", VmSpec::MAX_CPUS))
            .hint("2 to 8 are usual; with the template 'high' each CPU gets a host CPU thread of its own"));
    }
    if memory < VmSpec::MIN_MEMORY || memory > VmSpec::MAX_MEMORY {
        return Err(Error::invalid(
            "BE-1004",
            format!("memory is {memory}; it must be from {} to {}", VmSpec::MIN_MEMORY, VmSpec::MAX_MEMORY),
        )
        .hint("a number without a unit is in bytes; write 4GiB, for example"));
    }
    Ok(())
}

fn missing_field_error(field: &str) -> Error {
    Error::invalid("BE-1012", format!("{field} is missing")).hint("give an instance type, or both cpus and memory")
}

/// Time for the guest to shut down, in milliseconds; the default is 30 s.
pub(super) fn resolve_grace_period(millis: Option<u64>) -> Result<Millis, Error> {
    let grace = millis.map_or(VmSpec::DEFAULT_GRACE_PERIOD, Millis);
    if grace <= VmSpec::MAX_GRACE_PERIOD {
        return Ok(grace);
    }
    Err(Error::invalid("BE-1007", format!("a grace period of {} s is longer than a day", grace.0 / 1000))
        .hint("if the guest needs longer, shut it down from inside"))
}

/// Finds a preference by name.
pub(super) fn find_preference(
    view: &Cluster,
    requested: Option<&str>,
) -> Result<Option<(Name, PreferenceSpec)>, Error> {
    let Some(requested) = requested.filter(|name| !name.is_empty()) else { return Ok(None) };
    let found = view.preferences.get(requested).ok_or_else(|| {
        Error::invalid("BE-1014", format!("unknown preference {:?}", truncated(requested)))
            .hint("'berth preference list' shows the existing ones, 'berth preference create' creates one")
    })?;
    Ok(Some((found.meta.name.clone(), found.spec)))
}

/// The CPU shape of a VM that gets this template and names none.
pub(super) fn default_cpu_shape(view: &Cluster, performance: Performance) -> CpuShape {
    if performance.is_pinned() && view.has_enforced_templates() { CpuShape::Host } else { CpuShape::Cores }
}

/// Merges the settings: overrides of the VM take precedence over the preference, and both over the template.
pub(super) fn merge_tuning(
    performance: Performance,
    default_shape: CpuShape,
    preference: Option<&(Name, PreferenceSpec)>,
    overrides: &PreferenceSpec,
) -> Result<Tuning, Error> {
    let base = Tuning::of(performance);
    let preferred = preference.map_or_default(|(_, spec)| *spec);
    let requested = Tuning {
        pages: overrides.pages.or(preferred.pages).unwrap_or(base.pages),
        smt: overrides.smt.or(preferred.smt).unwrap_or(base.smt),
        numa: overrides.numa.or(preferred.numa).unwrap_or(base.numa),
        dedicated_emulator: overrides
            .dedicated_emulator
            .or(preferred.dedicated_emulator)
            .unwrap_or(base.dedicated_emulator),
        dedicated_iothreads: overrides
            .dedicated_iothreads
            .or(preferred.dedicated_iothreads)
            .unwrap_or(base.dedicated_iothreads),
        cpu_shape: overrides.cpu_shape.or(preferred.cpu_shape).unwrap_or(default_shape),
        max_cpus: overrides.max_cpus.or(preferred.max_cpus).unwrap_or(base.max_cpus),
        max_memory: overrides.max_memory.or(preferred.max_memory).unwrap_or(base.max_memory),
    };
    let has_max_size = |settings: &PreferenceSpec| settings.max_cpus.is_some() || settings.max_memory.is_some();
    if performance.is_pinned() && (has_max_size(overrides) || has_max_size(&preferred)) {
        let origin = preference.filter(|_| !has_max_size(overrides)).map(|(name, _)| format!(" (preference {name})"));
        let origin = origin.unwrap_or_default();
        return Err(Error::invalid(
            "BE-1015",
            format!(
                "tuning.max_cpus and tuning.max_memory{origin} do not work with the template '{performance}': its CPU threads and \
                 memory are assigned once, when the VM is placed"
            ),
        )
        .hint("use the template 'standard' for a VM that must grow while it runs, or omit them"));
    }
    if requested.dedicated_iothreads > Tuning::MAX_IOTHREADS {
        let (count, max) = (requested.dedicated_iothreads, Tuning::MAX_IOTHREADS);
        return Err(Error::invalid(
            "BE-1015",
            format!("tuning.dedicated_iothreads is {count}; at most {max} are allowed"),
        )
        .hint("one for each busy disk is enough"));
    }
    if let Some((field, value)) = pinned_only_setting(&requested).filter(|_| !performance.is_pinned()) {
        let origin =
            preference.filter(|_| !has_override(field, overrides)).map(|(name, _)| format!(" (preference {name})"));
        let origin = origin.unwrap_or_default();
        return Err(Error::invalid(
            "BE-1015",
            format!(
                "tuning.{field} is {value}{origin}, which the template '{performance}' does not support: its VMs share CPU \
                 threads and use no hugepages"
            ),
        )
        .hint("use the template 'high', or omit the setting, also in the preference"));
    }
    Ok(requested)
}

/// Merges the guest settings of the VM and the preference, with these images as CDs.
pub(super) fn merge_guest_settings(
    view: &Cluster,
    project: &Name,
    preference: Option<&(Name, PreferenceSpec)>,
    overrides: &PreferenceSpec,
    media: &[String],
) -> Result<Guest, Error> {
    let drives = resolve_drives(view, project, media)?;
    let preferred = preference.map_or_default(|(_, spec)| spec.guest);
    let guest = overrides.guest.or(preferred).resolve(Vec::new()).with_drives(drives);
    let refuse = |reason: &str, hint: &str| Err(Error::invalid("BE-1045", reason).hint(hint));
    match (guest.system, guest.seed) {
        (GuestSystem::Linux, SeedFormat::Unattended) => refuse(
            "guest.seed is unattended, an answer file for Windows, but guest.system is linux",
            "set guest.system to windows, or choose another seed",
        ),
        (GuestSystem::Windows, SeedFormat::Ignition) => refuse(
            "guest.seed is ignition, which Windows does not support",
            "use unattended, or config-drive where cloudbase-init is installed",
        ),
        (GuestSystem::Linux, SeedFormat::NoCloud | SeedFormat::ConfigDrive | SeedFormat::Ignition)
        | (GuestSystem::Windows, SeedFormat::NoCloud | SeedFormat::ConfigDrive | SeedFormat::Unattended) => Ok(guest),
    }
}

/// The CD in each drive. An empty name is a drive without one.
pub(super) fn resolve_drives(view: &Cluster, project: &Name, media: &[String]) -> Result<Vec<Option<ImageRef>>, Error> {
    let (count, max) = (media.len(), Guest::MAX_MEDIA);
    if count > max {
        return Err(Error::invalid(
            "BE-1045",
            format!("guest.media: {count} CDs are given, a VM can have at most {max}"),
        )
        .hint("combine several CDs in one image"));
    }
    media.iter().map(|name| (!name.is_empty()).then(|| find_image(view, project, name)).transpose()).collect()
}

/// The first setting that only a pinned VM can have.
fn pinned_only_setting(tuning: &Tuning) -> Option<(&'static str, String)> {
    let Tuning { pages, smt, numa, dedicated_emulator, dedicated_iothreads, cpu_shape, max_cpus: _, max_memory: _ } =
        *tuning;
    if pages != PageSize::Small {
        return Some(("pages", pages.to_string()));
    }
    if smt != SmtPolicy::Siblings {
        return Some(("smt", smt.to_string()));
    }
    if numa != NumaPolicy::Fewest {
        return Some(("numa", numa.to_string()));
    }
    if cpu_shape == CpuShape::Host {
        return Some(("cpu_shape", cpu_shape.to_string()));
    }
    if dedicated_emulator {
        return Some(("dedicated_emulator", "true".into()));
    }
    (dedicated_iothreads > 0).then(|| ("dedicated_iothreads", dedicated_iothreads.to_string()))
}

fn has_override(field: &str, overrides: &PreferenceSpec) -> bool {
    match field {
        "pages" => overrides.pages.is_some(),
        "smt" => overrides.smt.is_some(),
        "numa" => overrides.numa.is_some(),
        "cpu_shape" => overrides.cpu_shape.is_some(),
        "dedicated_emulator" => overrides.dedicated_emulator.is_some(),
        _ => overrides.dedicated_iothreads.is_some(),
    }
}

/// Validates the requested devices for this template.
pub(super) fn check_devices(devices: &[DeviceDemand], performance: Performance) -> Result<(), Error> {
    let refuse = |reason: String, advice: &str| Err(Error::invalid("BE-1016", reason).hint(advice));
    let max = VmSpec::MAX_DEVICES;
    if devices.len() > max as usize {
        return refuse(
            format!("devices: {} kinds are given, at most {max} are allowed", devices.len()),
            "request fewer devices",
        );
    }
    let mut sum = 0_u32;
    for (at, demand) in devices.iter().enumerate() {
        if demand.count == 0 || demand.count > max {
            let reason = format!("devices[{at}].count is {}; it must be from 1 to {max}", demand.count);
            return refuse(reason, "omit devices that are not needed");
        }
        sum = sum.saturating_add(demand.count);
        if devices[..at].iter().any(|other| other.kind == demand.kind) {
            let reason = format!("devices[{at}].kind {} is given twice", demand.kind);
            return refuse(reason, "give each kind once, with its count");
        }
    }
    if sum > max {
        return refuse(format!("devices: {sum} are requested, at most {max} are allowed"), "request fewer devices");
    }
    if performance == Performance::Density && !devices.is_empty() {
        return refuse(
            "a VM with the template 'density' cannot have devices or SR-IOV NICs: a device may write to all guest memory at any time, \
             so all of it must be backed by host memory"
                .into(),
            "use the template 'standard' or 'high'",
        );
    }
    Ok(())
}

/// Checks that interrupt vectors and PCI slots suffice for the devices of the VM.
pub(super) fn check_device_budget(spec: &VmSpec) -> Result<(), Error> {
    let Some(excess) = spec.exceeded_machine_limit() else { return Ok(()) };
    let (volumes, nics, devices) = (spec.disks.len(), spec.nic_count(), spec.device_count());
    let parts = format!("{volumes} volumes, {nics} NICs and {devices} passed-through devices");
    let hint = match excess {
        MachineLimitExceeded::Volumes { .. } => "use fewer, larger volumes",
        MachineLimitExceeded::PciePorts { .. } => {
            "attach some of the volumes with the bus scsi, use fewer NICs, or give the VM more memory: up to 832MiB, every 16MiB \
             add a port"
        }
        MachineLimitExceeded::MsiVectors { .. } => {
            "attach some of the volumes with the bus scsi, or request fewer NICs, passed-through devices or CPUs: each \
             passed-through device takes an interrupt vector for each CPU, up to 33"
        }
    };
    Err(Error::invalid("BE-1017", format!("a VM of {} CPUs cannot have {parts}: {excess}", spec.cpus)).hint(hint))
}

/// Checks the maximum size up to which the VM can grow, and that guests can take the steps.
pub(super) fn check_max_size(spec: &VmSpec) -> Result<(), Error> {
    check_size_limits(spec.max_cpus(), spec.max_memory())
        .map_err(|error| Error { message: format!("tuning.max_{}", error.message), ..error })?;
    let step = VmSpec::MEMORY_STEP;
    if spec.max_memory().saturating_sub(spec.memory).0.is_multiple_of(step.0) {
        return Ok(());
    }
    let (from, to) = (spec.memory, spec.max_memory());
    Err(Error::invalid(
        "BE-1004",
        format!("memory cannot grow from {from} to tuning.max_memory {to} in steps of {step}"),
    )
    .hint(format!("choose two sizes that differ by a multiple of {step}")))
}

/// Checks that the memory is a whole number of pages.
pub(super) fn check_whole_pages(spec: &VmSpec) -> Result<(), Error> {
    let page = spec.page_size();
    if spec.memory.0.is_multiple_of(page.bytes().0) {
        return Ok(());
    }
    let pages = if page == PageSize::Small { "pages" } else { "hugepages" };
    Err(Error::invalid("BE-1004", format!("memory {} is not a whole number of {page} {pages}", spec.memory))
        .hint(format!("use a multiple of {page}")))
}

/// Every image that a request names is found here (invariant: Private images stay in their project).
pub(super) fn find_image(view: &Cluster, project: &Name, requested: &str) -> Result<ImageRef, Error> {
    if requested.is_empty() {
        return Err(Error::invalid("BE-1012", "image is missing").hint("'berth image list' shows the existing ones"));
    }
    let found = view.images.get(requested).filter(|image| view.may_use_image(project, image)).ok_or_else(|| {
        let shown = truncated(requested);
        let is_usable = |meta: &Meta| Image::owner(meta).is_none_or(|owner| owner == project);
        if let Some(import) = view.import_of_image(requested).filter(|job| is_usable(&job.meta)) {
            let state = if import.is_running() { "has not ended yet" } else { "has failed" };
            return Error::invalid("BE-1005", format!("the import of image {shown:?} {state}"))
                .hint(format!("see 'berth image show {shown}'"));
        }
        Error::invalid("BE-1005", format!("unknown image {shown:?}"))
            .hint("'berth image list' shows the existing ones, 'berth image create' creates one")
    })?;
    Ok(ImageRef { name: found.meta.name.clone(), sha256: found.spec.sha256, virtual_size: found.spec.virtual_size })
}

pub(super) fn resolve_disk_size(requested: Option<u64>, image: &ImageRef) -> Result<Bytes, Error> {
    let size = requested.map_or(image.virtual_size, Bytes);
    if size < image.virtual_size {
        return Err(Error::invalid(
            "BE-1006",
            format!("disk size {size} is smaller than image {:?}, which has {}", image.name, image.virtual_size),
        )
        .hint("request at least the image's size, or omit the disk size to use the image's"));
    }
    if size > VmSpec::MAX_DISK_SIZE || !size.0.is_multiple_of(512) {
        return Err(Error::invalid(
            "BE-1006",
            format!("disk size {size} is not a whole number of 512-byte sectors up to {}", VmSpec::MAX_DISK_SIZE),
        )
        .hint("a number without a unit is in bytes; write 20GiB, for example"));
    }
    Ok(size)
}

/// Rejects a VM that is too large for every known host even when empty: it could start only after somebody buys a new
/// host.
pub(super) fn check_fits_some_host(view: &Cluster, spec: &VmSpec) -> Result<(), Error> {
    let mut refusals = Vec::new();
    for host in view.hosts.values() {
        match berth_planner::permanent_refusal(host, spec) {
            None => return Ok(()),
            Some(reason) => refusals.push(format!("{} {reason}", host.meta.name)),
        }
    }
    if refusals.is_empty() {
        return Ok(());
    }
    refusals.sort();
    let more = refusals.len().saturating_sub(4);
    refusals.truncate(4);
    if more > 0 {
        refusals.push(format!("and {more} more"));
    }
    Err(Error::new(
        ErrorKind::Precondition,
        "BE-3001",
        format!(
            "no host can run a VM of {} CPUs and {}, even when empty: {}",
            spec.cpus,
            spec.memory,
            refusals.join("; ")
        ),
    )
    .hint("request less, or add a larger host first; 'berth host list' shows the existing ones"))
}
