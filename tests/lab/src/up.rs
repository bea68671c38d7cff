//! Starts a lab, and removes one, even if it is incomplete.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::Mutex;

use berth_pki::{Authority, Identity, IssuedCertificate, Role, SealingKey};

use crate::error::{Error, IoContext as _, Result};
use crate::machine::{self, LabLock, LabRecord, MachineLock};
use crate::plan::{self, MAX_LABS, MemberKind, Plan, Program};
use crate::{
    ClientFiles, KILL_TIMEOUT, Lab, Options, config, libvirt_config, network, process, subject_alt_names, tool,
    validity,
};

/// File in the state directory that describes the lab.
const DESCRIPTION_FILE: &str = "berth-lab.json";
/// Directory that is kept when a lab is taken down.
const LOGS_DIR: &str = "logs";

/// Paths where a host has its own files. A lab below one of them could not find its state directory.
const SHADOWED_PATHS: [&str; 8] =
    ["/run", "/var/run", "/var/log", "/var/cache", "/var/lib/libvirt", "/etc/libvirt", "/sys", "/proc"];

pub(crate) fn start_lab(options: &Options) -> Result<Lab> {
    if !nix::unistd::geteuid().is_root() {
        return Err(Error::NotRoot);
    }
    tool::check_installed()?;
    check_binaries(options)?;
    let members = plan::build_members(0, options.controllers, options.empty_controllers, options.hosts)?;
    check_memory(options)?;
    let state_dir = prepare_state_dir(&options.state_dir)?;

    let shared = MachineLock::lock()?;
    remove_crashed_labs(&shared, &state_dir)?;
    let claim = lock_free_number(&shared, options.number)?;
    let record = LabRecord {
        state_dir: state_dir.clone(),
        keep: options.keep_running,
        whole: false,
        boot: machine::read_boot_id()?,
        owner: process::ProcessIdentity::current(),
    };
    claim.write_record(&record)?;
    (options.on_progress)(&format!("lab {}: {} members", claim.number, members.len()));
    let plan = Plan {
        liveness_percent: options.liveness_percent,
        number: claim.number,
        cluster: random_cluster_id()?,
        state_dir: state_dir.clone(),
        keep: options.keep_running,
        slice: options.host_slice.clone(),
        has_keepers: options.keepers,
        has_share: options.share,
        binaries: options.binaries.clone(),
        members: plan::build_members(claim.number, options.controllers, options.empty_controllers, options.hosts)?,
    };
    let mut lab = Lab { plan, lock: Some(claim), children: Mutex::default() };
    match prepare_lab(&lab, &shared, options) {
        Ok(()) => {}
        Err(error) => {
            drop(shared);
            // The first error is returned; the next start removes what this clean-up cannot.
            if let Err(second) = lab.take_down() {
                tracing::error!(
                    error = &second as &dyn std::error::Error,
                    "cannot take down the lab after a failed start"
                );
            }
            return Err(error);
        }
    }
    drop(shared);
    if let Err(error) = start_processes(&lab, options.on_progress) {
        if let Err(second) = lab.take_down() {
            tracing::error!(error = &second as &dyn std::error::Error, "cannot take down the lab after a failed start");
        }
        return Err(error);
    }
    let claim = lab.lock.take().expect("the lock of a starting lab is released only when the lab is taken down");
    claim.write_record(&LabRecord { whole: true, ..record })?;
    if !options.keep_running {
        lab.lock = Some(claim);
    }
    Ok(lab)
}

/// Creates files, hugepages and network: everything that needs the machine's lock.
fn prepare_lab(lab: &Lab, shared: &MachineLock, options: &Options) -> Result<()> {
    let plan = &lab.plan;
    prepare_files(plan)?;
    (options.on_progress)("setting up hugepages and network");
    shared.set_hugepages(plan.number, plan.slice.hugepages_2m * u64::from(options.hosts))?;
    network::create_network(plan)
}

fn check_binaries(options: &Options) -> Result<()> {
    let Options { binaries, controllers, empty_controllers, hosts, .. } = options;
    let needed = [
        (&binaries.controller, *controllers + *empty_controllers > 0),
        (&binaries.hostd, *hosts > 0),
        (&binaries.libvirtd, *hosts > 0),
        (&binaries.lab, options.keepers),
        (&tool::find_program("bindfs").unwrap_or_else(|| "bindfs".into()), options.share),
    ];
    let missing: Vec<_> = needed
        .into_iter()
        .filter(|(path, needed)| *needed && !path.is_file())
        .map(|(path, _)| path.display().to_string())
        .collect();
    if missing.is_empty() { Ok(()) } else { Err(Error::MissingPrograms(missing.join(", "))) }
}

/// Memory that programs can still allocate (`MemAvailable`), in bytes.
pub(crate) fn available_memory() -> Result<u64> {
    let path = "/proc/meminfo";
    let text = fs::read_to_string(path).with_io_context("read", path)?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"));
    let kilobytes = line.and_then(|line| line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
    Ok(kilobytes.map_or(u64::MAX, |kilobytes| kilobytes << 10))
}

/// Checks that the machine has enough memory for all hosts together; each host enforces its own limit.
fn check_memory(options: &Options) -> Result<()> {
    let available = available_memory()?;
    let each = options.host_slice.memory_mib << 20;
    if each.saturating_mul(u64::from(options.hosts)) > available {
        return Err(Error::NotEnoughMemory { hosts: options.hosts, bytes_per_host: each, available_bytes: available });
    }
    Ok(())
}

/// Creates the state directory and returns its absolute path. Fails unless it is empty or belongs to a lab.
fn prepare_state_dir(path: &Path) -> Result<PathBuf> {
    fs::create_dir_all(path).with_io_context("create", path)?;
    let path = fs::canonicalize(path).with_io_context("find", path)?;
    let refuse = |reason| Err(Error::InvalidStateDir { path: path.clone(), reason });
    if SHADOWED_PATHS.iter().any(|hidden| path.starts_with(hidden)) {
        return refuse(
            "hosts have their own files under this path; choose another directory, such as /var/tmp/lab".to_owned(),
        );
    }
    if !path.join(DESCRIPTION_FILE).exists() {
        for entry in fs::read_dir(&path).with_io_context("read", &path)? {
            let name = entry.with_io_context("read", &path)?.file_name();
            if name != LOGS_DIR && Path::new(&name) != machine::partial_file_path(Path::new(DESCRIPTION_FILE)) {
                return refuse(format!(
                    "it contains {}, which does not belong to a lab; choose an empty directory",
                    name.display()
                ));
            }
        }
    }
    Ok(path)
}

/// Removes all crashed labs, and also the one in `state_dir` if some of its processes have ended.
fn remove_crashed_labs(shared: &MachineLock, state_dir: &Path) -> Result<()> {
    for number in machine::registered_numbers() {
        let Some(claim) = machine::lock_lab(number)? else {
            // Another process holds the lock. That matters only if the lab uses this state directory.
            if machine::read_lab_record(number)?.is_some_and(|record| record.state_dir == state_dir) {
                return Err(Error::LabInUse(number));
            }
            continue;
        };
        let record = claim.read_record()?;
        let is_same_lab = record.as_ref().is_some_and(|record| record.state_dir == state_dir);
        let dead = match machine::has_crashed(&claim)? {
            Some(false) if is_same_lab => {
                let whole = match Lab::attach(state_dir) {
                    Ok(lab) => lab.is_up()?,
                    Err(Error::NoLab(_)) => false,
                    Err(error) => return Err(error),
                };
                if whole {
                    return Err(Error::AlreadyUp { number, state_dir: state_dir.to_owned() });
                }
                true
            }
            Some(dead) => dead,
            None => true,
        };
        if dead {
            tracing::info!(lab = number, "removing the remains of a crashed lab");
            remove_lab(claim, shared, record.as_ref().map(|record| record.state_dir.as_path()), Vec::new())?;
        }
    }
    Ok(())
}

/// Locks the requested number, or the lowest free one.
fn lock_free_number(shared: &MachineLock, requested: Option<u8>) -> Result<LabLock> {
    for number in (0..MAX_LABS).filter(|number| requested.is_none_or(|requested| requested == *number)) {
        let Some(claim) = machine::lock_lab(number)? else { continue };
        if claim.read_record()?.is_some() {
            continue;
        }
        if leftovers_outside_registry(number, shared)?.is_empty() {
            return Ok(claim);
        }
        // There are remains but no record, so someone removed the registry. Their names show that they belong to a lab.
        remove_lab(claim, shared, None, Vec::new())?;
        if let Some(claim) = machine::lock_lab(number)? {
            return Ok(claim);
        }
    }
    Err(requested.map_or(Error::NoFreeNumber(MAX_LABS), Error::LabInUse))
}

/// Reads the description of the lab in a state directory; `None` if there is none.
pub(crate) fn read_description(state_dir: &Path) -> Result<Option<Plan>> {
    machine::load_json(&state_dir.join(DESCRIPTION_FILE))
}

/// A cluster ID: 20 characters that are valid in a certificate's URI.
fn random_cluster_id() -> Result<String> {
    let path = "/dev/urandom";
    let mut bytes = [0; 20];
    fs::File::open(path).and_then(|mut file| file.read_exact(&mut bytes)).with_io_context("read", path)?;
    let alphabet = b"0123456789abcdefghjkmnpqrstvwxyz";
    Ok(bytes.iter().map(|byte| char::from(alphabet[usize::from(byte % 32)])).collect())
}

/// Creates all files: the description first, then CA, certificates, keys and configurations.
fn prepare_files(plan: &Plan) -> Result<()> {
    clear_state_dir(&plan.state_dir)?;
    machine::remove_file(&plan.state_dir.join(DESCRIPTION_FILE))?;
    if plan.logs_dir().exists() {
        fs::remove_dir_all(plan.logs_dir()).with_io_context("remove", plan.logs_dir())?;
    }
    machine::store_json(&plan.state_dir.join(DESCRIPTION_FILE), plan)?;
    let authority = Authority::generate(&plan.cluster, validity())?;
    for dir in [plan.authority_dir(), plan.logs_dir(), plan.share_dir(), plan.state_dir.join("pids")] {
        create_dir(&dir)?;
    }
    authority.save(&plan.authority_dir())?;
    let sealing = SealingKey::generate()?;
    for member in &plan.members {
        let dir = plan.member_dir(member);
        if member.empty {
            create_dir(&dir)?;
            continue;
        }
        let tls = dir.join("tls");
        create_dir(&tls)?;
        create_dir(&dir.join("data"))?;
        let role = match member.kind {
            MemberKind::Controller => Role::Controller,
            MemberKind::Host => Role::Host,
        };
        let identity = Identity::new(&plan.cluster, role, &member.name)?;
        authority.issue(&identity, &subject_alt_names(member), validity())?.save(&tls)?;
        write_file(&plan.config_path(member), &config::render_member_config(plan, member))?;
        match member.kind {
            MemberKind::Controller => sealing.save(&dir.join("sealing.key"))?,
            MemberKind::Host => prepare_host_files(&dir)?,
        }
    }
    let operator = Identity::new(&plan.cluster, Role::Operator, "admin")?;
    save_client(plan, "admin", &authority.issue(&operator, &[], validity())?)?;
    Ok(())
}

fn prepare_host_files(dir: &Path) -> Result<()> {
    for below in ["images", "volumes"].into_iter().chain(libvirt_config::BIND_MOUNTS.map(|(below, _)| below)) {
        create_dir(&dir.join(below))?;
    }
    let path = "/proc/sys/kernel/random/uuid";
    let uuid = fs::read_to_string(path).with_io_context("read", path)?;
    let settings = dir.join("etc-libvirt");
    write_file(&settings.join("libvirtd.conf"), &libvirt_config::libvirtd_conf(uuid.trim()))?;
    write_file(&settings.join("qemu.conf"), &libvirt_config::qemu_conf())
}

pub(crate) fn save_client(plan: &Plan, label: &str, issued: &IssuedCertificate) -> Result<ClientFiles> {
    let dir = plan.state_dir.join("clients").join(label);
    create_dir(&dir)?;
    issued.save(&dir)?;
    let config = dir.join("config.yaml");
    write_file(&config, &config::render_client_config(plan, &dir))?;
    Ok(ClientFiles { dir, config_path: config })
}

fn create_dir(dir: &Path) -> Result<()> {
    fs::create_dir_all(dir).with_io_context("create", dir)
}

fn write_file(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_io_context("write", path)
}

/// Starts every process and waits until all are ready.
fn start_processes(lab: &Lab, progress: fn(&str)) -> Result<()> {
    let plan = &lab.plan;
    let caches: Vec<_> =
        plan.members_of_kind(MemberKind::Host).map(|host| plan.member_dir(host).join("cache")).collect();
    let mut warm = true;
    for cache in &caches {
        warm &= libvirt_config::load_cache(cache)?;
    }
    let (mut rest, mut daemons) = (Vec::new(), Vec::new());
    for process in plan.initial_processes() {
        match process.program {
            Program::Namespaces | Program::Share | Program::Watchdog | Program::Keeper => {
                lab.start(&process.name)?;
                lab.wait_ready(&process.name)?;
            }
            Program::Libvirtd => rest.push(process.name),
            Program::Controller | Program::Hostd => daemons.push(process.name),
        }
    }
    if !warm {
        progress("libvirt detects the capabilities of QEMU (first start only)");
        let first = rest.remove(0);
        lab.start(&first)?;
        lab.wait_ready(&first)?;
        for cache in &caches[1..] {
            libvirt_config::copy_host_cache(&caches[0], cache)?;
        }
    }
    progress("starting the daemons");
    for name in rest.iter().chain(&daemons) {
        lab.start(name)?;
    }
    for name in rest.iter().chain(&daemons) {
        lab.wait_ready(name)?;
    }
    if let Some(cache) = caches.first() {
        libvirt_config::store_cache(cache)?;
    }
    Ok(())
}

/// Removes everything of a lab except its logs, and releases its number.
///
/// Of the lab's own records, only the path of its files is used; everything else is found by the lab's number.
pub(crate) fn remove_lab(
    claim: LabLock,
    shared: &MachineLock,
    state_dir: Option<&Path>,
    mut children: Vec<Child>,
) -> Result<()> {
    let number = claim.number;
    if let Some(record) = claim.read_record()? {
        claim.write_record(&LabRecord { whole: false, owner: process::ProcessIdentity::current(), ..record })?;
    }
    let left = process::kill_all(number, KILL_TIMEOUT)?;
    for child in &mut children {
        // They were killed or had already ended; a child that still runs is reported below.
        drop(child.try_wait());
    }
    if !left.is_empty() {
        return Err(Error::CleanupIncomplete {
            number,
            leftovers: left.into_iter().map(process::describe_process).collect(),
        });
    }
    network::delete_network(number)?;
    shared.set_hugepages(number, 0)?;
    if let Some(state_dir) = state_dir {
        machine::remove_file(&machine::partial_file_path(&state_dir.join(DESCRIPTION_FILE)))?;
    }
    if let Some(state_dir) = state_dir
        && read_description(state_dir)?.is_some_and(|plan| plan.number == number)
    {
        for mount in mounts_below(state_dir)? {
            nix::mount::umount2(&mount, nix::mount::MntFlags::MNT_DETACH).with_io_context("unmount", &mount)?;
        }
        clear_state_dir(state_dir)?;
        machine::remove_file(&state_dir.join(DESCRIPTION_FILE))?;
    }
    let left = leftovers_outside_registry(number, shared)?;
    if !left.is_empty() {
        return Err(Error::CleanupIncomplete { number, leftovers: left });
    }
    claim.unregister()?;
    shared.remove_empty_dirs()
}

/// Removes everything in a lab's state directory except its logs and its description, which shows that the directory
/// belongs to a lab.
fn clear_state_dir(state_dir: &Path) -> Result<()> {
    for entry in fs::read_dir(state_dir).with_io_context("read", state_dir)? {
        let entry = entry.with_io_context("read", state_dir)?;
        if entry.file_name() == LOGS_DIR || entry.file_name() == DESCRIPTION_FILE {
            continue;
        }
        let path = entry.path();
        let removed = if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            fs::remove_dir_all(&path)
        } else {
            fs::remove_file(&path)
        };
        removed.with_io_context("remove", &path)?;
    }
    Ok(())
}

/// Mounts below a directory in the machine's own namespace, the deepest first.
fn mounts_below(dir: &Path) -> Result<Vec<PathBuf>> {
    let path = "/proc/self/mountinfo";
    let text = fs::read_to_string(path).with_io_context("read", path)?;
    // The kernel writes the few characters that would break the line as octal numbers.
    let plain = |field: &str| field.replace("\\040", " ").replace("\\011", "\t").replace("\\134", "\\");
    let mut below: Vec<_> = text
        .lines()
        .filter_map(|line| Some(PathBuf::from(plain(line.split(' ').nth(4)?))))
        .filter(|point| point.starts_with(dir))
        .collect();
    below.reverse();
    Ok(below)
}

pub(crate) fn leftovers(number: u8) -> Result<Vec<String>> {
    let mut left: Vec<_> = machine::existing_lab_files(number).iter().map(|path| path.display().to_string()).collect();
    // Without the registry there are no reserved hugepages, and reading them would create it.
    if Path::new(machine::REGISTRY_DIR).exists() {
        let shared = MachineLock::lock()?;
        left.extend(leftovers_outside_registry(number, &shared)?);
        shared.remove_empty_dirs()?;
    } else {
        left.extend(process_and_network_leftovers(number));
    }
    Ok(left)
}

/// Everything that belongs to lab `number`, except its files in the registry.
fn leftovers_outside_registry(number: u8, shared: &MachineLock) -> Result<Vec<String>> {
    let mut left = process_and_network_leftovers(number);
    let pages = shared.reserved_hugepages(number)?;
    if pages > 0 {
        left.push(format!("{pages} hugepages"));
    }
    Ok(left)
}

fn process_and_network_leftovers(number: u8) -> Vec<String> {
    let mut left: Vec<_> = process::lab_processes(number).into_iter().map(process::describe_process).collect();
    left.extend(process::network_namespaces(number).into_iter().map(|name| format!("network namespace {name}")));
    if network::root_link_exists(number) {
        left.push(format!("link {}", plan::root_link(number)));
    }
    left
}
