//! Admission of pools and storage classes.

use berth_model::storage::{PoolKind, PoolServer, PoolSpec, RbdPool, SecretRef, StorageClassSpec};
use berth_model::volume::{IoLimits, VolumeSpec};
use berth_model::{Bytes, Name, Uid};
use berth_state::failover::FailoverCommand;
use berth_state::storage::{NewObject, StorageCommand};
use berth_state::{Body, Cluster, Precondition};

use super::fields::{parse_name, truncated};
use super::find::Target;
use super::import::{parse_secret, parse_url};
use super::volume;
use crate::error::Error;

/// Request to create a pool; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CreatePool {
    pub name: String,
    pub kind: String,
    /// A path, `GROUP/POOL` or a URL, depending on the kind.
    pub location: String,
    pub devices: Vec<String>,
    pub region: String,
    pub secret: String,
    pub monitors: Vec<String>,
    pub user: String,
    /// 0 means the default.
    pub overcommit_percent: u32,
    pub preallocates: bool,
    pub server: ServerRequest,
}

/// All empty if operators connect the hosts themselves.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ServerRequest {
    pub nfs: String,
    pub nfs_options: String,
    pub portals: Vec<String>,
    pub target: String,
}

/// Request to change a pool; not validated. What is empty stays as it is.
#[derive(Clone, Copy, Debug, Default)]
pub struct PoolChanges<'a> {
    pub overcommit_percent: Option<u32>,
    pub add_devices: &'a [String],
    /// An empty text means none.
    pub witness_lun: Option<&'a str>,
    pub monitors: &'a [String],
    /// Whether the location of a backup pool becomes this cluster's.
    pub takes_over: bool,
    pub copy: Option<&'a super::CopyRequest>,
}

/// Request to create a storage class; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CreateStorageClass {
    pub name: String,
    pub pool: String,
    pub is_default: bool,
    pub max_size: Option<Bytes>,
    pub limits: IoLimits,
}

/// Leaves space for file names within the limit of a backing file's name in qcow2.
const MAX_PATH_BYTES: usize = 512;

fn invalid(field: &str, value: &str, problem: &str) -> Error {
    Error::invalid("BE-1060", format!("{field} {:?} {problem}", truncated(value)))
}

pub fn create_pool(view: &Cluster, request: &CreatePool, random: u128) -> Result<Body, Error> {
    let CreatePool {
        name,
        kind,
        location,
        devices,
        region,
        secret,
        monitors,
        user,
        overcommit_percent,
        preallocates,
        server,
    } = request;
    let pool = NewObject::new(Uid::from_bits(random), Name::default_project(), parse_name("pool name", name)?);
    let location = &if location.is_empty() && !server.nfs.is_empty() {
        format!("/mnt/berth/{}", pool.name)
    } else {
        location.clone()
    };
    let kind = match kind.to_ascii_lowercase().as_str() {
        "directory" => PoolKind::Directory { path: parse_path(location)? },
        "shared-directory" => PoolKind::SharedDirectory { path: parse_path(location)? },
        "backup-directory" => PoolKind::BackupDirectory { path: parse_path(location)? },
        "lvm-thin" => {
            let parts = location.trim_start_matches("/dev/").split_once('/');
            let (group, thin_pool) = parts
                .filter(|(group, thin_pool)| is_word(group, "+_.-") && is_word(thin_pool, "+_.-"))
                .ok_or_else(|| invalid("spec.location", location, "is not a thin pool of the form GROUP/POOL"))?;
            PoolKind::LvmThin { volume_group: group.into(), thin_pool: thin_pool.into() }
        }
        "block" | "shared-lvm" if devices.is_empty() => {
            return Err(Error::invalid("BE-1012", "spec.devices is missing"));
        }
        "block" => PoolKind::Block { devices: parse_devices(devices)? },
        "shared-lvm" => PoolKind::SharedLvm { devices: parse_devices(devices)? },
        "s3" => {
            let url = parse_url("spec.location", location)?.trim_end_matches('/').to_owned();
            if !names_bucket(&url) || url.contains('?') {
                return Err(invalid(
                    "spec.location",
                    &url,
                    "is not of the form https://SERVER/BUCKET or https://BUCKET.SERVER",
                ));
            }
            let region = if region.is_empty() { "us-east-1" } else { region };
            if !is_word(region, "_-") {
                return Err(invalid("spec.region", region, "is not the name of a region"));
            }
            PoolKind::S3 { url, region: region.into(), secret: require_secret(view, secret)? }
        }
        "rbd" => PoolKind::Rbd(parse_rbd(view, request)?),
        _ => {
            return Err(invalid("spec.kind", kind, "is unknown")
                .hint("use directory, shared-directory, lvm-thin, shared-lvm, block, rbd, backup-directory or s3"));
        }
    };
    let (has_luns, is_s3) = (!kind.luns().is_empty(), matches!(kind, PoolKind::S3 { .. }));
    let is_rbd = matches!(kind, PoolKind::Rbd(_));
    let misplaced = [
        (
            "nfs",
            !server.nfs.is_empty()
                && !matches!(kind, PoolKind::SharedDirectory { .. } | PoolKind::BackupDirectory { .. }),
        ),
        ("portals", !has_luns && !server.portals.is_empty()),
        ("target", !has_luns && !server.target.is_empty()),
        ("overcommit_percent above 100", kind.is_group() && *overcommit_percent > 100),
        ("location", has_luns && !location.is_empty()),
        ("devices", !has_luns && !devices.is_empty()),
        ("region", !is_s3 && !region.is_empty()),
        ("secret", kind.secret().is_none() && !secret.is_empty()),
        ("monitors", !is_rbd && !monitors.is_empty()),
        ("user", !is_rbd && !user.is_empty()),
        ("preallocate", *preallocates && !kind.has_overlays()),
    ];
    if let Some((field, _)) = misplaced.iter().find(|(_, is_misplaced)| *is_misplaced) {
        return Err(Error::invalid(
            "BE-1060",
            format!("spec.{field} does not apply to a pool of the kind {}", kind.name()),
        ));
    }
    let overcommit_percent = match *overcommit_percent {
        0 if *preallocates || kind.is_group() => 100,
        0 => PoolSpec::DEFAULT_OVERCOMMIT_PERCENT,
        percent => check_overcommit(percent)?,
    };
    let server = parse_server(server, location)?;
    Ok(StorageCommand::CreatePool {
        pool,
        spec: PoolSpec { kind, server, overcommit_percent, preallocates: *preallocates },
    }
    .into())
}

fn parse_server(
    ServerRequest { nfs, nfs_options, portals, target }: &ServerRequest,
    location: &str,
) -> Result<Option<PoolServer>, Error> {
    let server = if !nfs.is_empty() && !PoolServer::may_mount_at(location) {
        return Err(invalid("spec.location", location, "is not a directory below /mnt or /srv with a plain name"));
    } else if !nfs.is_empty() || !nfs_options.is_empty() {
        PoolServer::nfs(nfs, nfs_options)
    } else if !portals.is_empty() || !target.is_empty() {
        PoolServer::iscsi(portals, target)
    } else {
        return Ok(None);
    };
    server.map(Some).map_err(|problem| Error::invalid("BE-1060", problem))
}

fn require_secret(view: &Cluster, name: &str) -> Result<SecretRef, Error> {
    parse_secret(view, name)?.ok_or_else(|| {
        Error::invalid("BE-1012", "spec.secret is missing").hint("store the keys with 'berth secret create'")
    })
}

fn parse_rbd(view: &Cluster, request: &CreatePool) -> Result<RbdPool, Error> {
    let user = if request.user.is_empty() { RbdPool::DEFAULT_USER } else { request.user.trim_start_matches("client.") };
    for (field, name) in [("spec.location", request.location.as_str()), ("spec.user", user)] {
        if !is_word(name, "_.-") {
            return Err(invalid(field, name, "is not a name in Ceph of letters, digits, '_', '.' and '-'"));
        }
    }
    let (monitors, secret) = (parse_monitors(&request.monitors)?, require_secret(view, &request.secret)?);
    Ok(RbdPool { monitors, pool: request.location.clone(), user: user.into(), secret })
}

fn parse_monitors(texts: &[String]) -> Result<Vec<String>, Error> {
    let monitors = RbdPool::parse_monitors(texts)
        .map_err(|part| invalid("spec.monitors", &part, "is not of the form HOST or HOST:PORT"))?;
    let (count, max) = (monitors.len(), RbdPool::MAX_MONITORS);
    if !(1..=max).contains(&count) {
        return Err(Error::invalid("BE-1060", format!("spec.monitors has {count} entries, but needs 1 to {max}"))
            .hint("'ceph mon dump' lists them"));
    }
    Ok(monitors)
}

pub fn set_monitors(pool: &str, monitors: &[String]) -> Result<Body, Error> {
    let (name, monitors) = (parse_name("pool name", pool)?, parse_monitors(monitors)?);
    Ok(StorageCommand::SetMonitors { name, monitors, expect: Precondition::default() }.into())
}

pub fn update_pool(target: &Target, overcommit_percent: Option<u32>, add_devices: &[String]) -> Result<Body, Error> {
    Ok(StorageCommand::UpdatePool {
        name: parse_name("pool name", &target.name)?,
        overcommit_percent: overcommit_percent.map(check_overcommit).transpose()?,
        add_devices: parse_devices(add_devices)?,
        expect: target.precondition(),
    }
    .into())
}

/// An empty `device` means none. Apply checks that the LUN belongs to the pool, and is free.
pub fn set_witness_lun(pool: &str, device: &str, expect: Precondition) -> Result<Body, Error> {
    let device = (!device.is_empty()).then(|| parse_device("witness_lun", device)).transpose()?;
    Ok(FailoverCommand::SetWitnessLun { pool: parse_name("pool name", pool)?, device, expect }.into())
}

pub fn create_storage_class(request: &CreateStorageClass, random: u128) -> Result<Body, Error> {
    let CreateStorageClass { name, pool, is_default, max_size, limits } = request.clone();
    let class = NewObject::new(Uid::from_bits(random), Name::default_project(), parse_name("class name", &name)?);
    volume::check_limits(&limits)?;
    if let Some(size) = max_size.filter(|size| *size < VolumeSpec::MIN_SIZE) {
        return Err(Error::invalid("BE-1006", format!("spec.max_size_bytes: {size} is smaller than any volume"))
            .hint("a number without a unit is in bytes; write 500GiB, for example"));
    }
    let spec = StorageClassSpec { pool: parse_name("spec.pool", &pool)?, is_default, max_size, limits };
    Ok(StorageCommand::CreateClass { class, spec }.into())
}

/// Whether a URL has a path, or a host name that may begin with a bucket.
fn names_bucket(url: &str) -> bool {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let is_name = rest.contains(|letter: char| letter.is_ascii_alphabetic());
    rest.contains('/') || is_name && rest.contains('.') && !rest.starts_with("s3.")
}

fn check_overcommit(percent: u32) -> Result<u32, Error> {
    /// Less than this is probably meant as a factor.
    const MIN_PERCENT: u32 = 50;
    let max = PoolSpec::MAX_OVERCOMMIT_PERCENT;
    if (MIN_PERCENT..=max).contains(&percent) {
        return Ok(percent);
    }
    Err(Error::invalid("BE-1060", format!("overcommit_percent: {percent} is not from {MIN_PERCENT} to {max}"))
        .hint("100 books no more than the capacity, 400 four times as much"))
}

/// An absolute path in one spelling, so that two pools with the same directory are noticed.
fn parse_path(text: &str) -> Result<String, Error> {
    let parts: Vec<&str> = text.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    if !text.starts_with('/') || parts.is_empty() || parts.contains(&"..") {
        return Err(invalid("spec.location", text, "is not the absolute path of a directory, such as /mnt/vms"));
    }
    if text.len() > MAX_PATH_BYTES || text.contains(char::is_control) {
        return Err(invalid(
            "spec.location",
            text,
            &format!("has control characters or more than {MAX_PATH_BYTES} bytes"),
        ));
    }
    Ok(format!("/{}", parts.join("/")))
}

fn parse_device(field: &str, text: &str) -> Result<String, Error> {
    match text.trim_start_matches("/dev/disk/by-id/") {
        name if is_word(name, "#+-.:=@_") => Ok(name.to_owned()),
        _ => Err(invalid(field, text, "is not a name in /dev/disk/by-id")
            .hint("names such as /dev/sdb differ between hosts; use one such as wwn-0x6001405…")),
    }
}

fn parse_devices(texts: &[String]) -> Result<Vec<String>, Error> {
    let parse = |text: &String| parse_device("device", text);
    let devices: std::collections::BTreeSet<String> = texts.iter().map(parse).collect::<Result<_, _>>()?;
    Ok(devices.into_iter().collect())
}

/// Whether a text has only letters, digits and these signs, and cannot be taken for an option or a path.
fn is_word(text: &str, signs: &str) -> bool {
    text.len() <= 127
        && text.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '_')
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || signs.contains(letter))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(kind: &str, location: &str, devices: &[&str]) -> Result<PoolKind, String> {
        let devices = devices.iter().map(ToString::to_string).collect();
        let request = CreatePool {
            name: "p".into(),
            kind: kind.into(),
            location: location.into(),
            devices,
            ..CreatePool::default()
        };
        let Body::Storage(command) = create_pool(&Cluster::default(), &request, 1).map_err(|error| error.message)?
        else {
            panic!()
        };
        let StorageCommand::CreatePool { spec, .. } = *command else { panic!() };
        Ok(spec.kind)
    }

    #[test]
    fn locations_are_normalised() {
        assert_eq!(admit("Directory", "/mnt//vms/./", &[]), Ok(PoolKind::Directory { path: "/mnt/vms".into() }));
        let block = admit("block", "", &["/dev/disk/by-id/wwn-0x1", "wwn-0x1"]);
        assert_eq!(block, Ok(PoolKind::Block { devices: vec!["wwn-0x1".into()] }));
    }

    #[test]
    fn invalid_pool_names_the_field() {
        for (kind, location, devices, expected) in [
            ("directory", "vms", &[][..], "spec.location"),
            ("directory", "/mnt/../etc", &[], "spec.location"),
            ("directory", "/mnt/a\nb", &[], "spec.location"),
            ("directory", "/mnt", &["wwn-0x1"], "spec.devices"),
            ("lvm-thin", "--all/thin", &[], "spec.location"),
            ("block", "", &["/dev/sdb"], "device"),
            ("s3", "https://s3.example/", &[], "spec.location"),
            ("s3", "https://s3.example/bucket", &[], "spec.secret"),
            ("rbd", "a/b", &[], "spec.location"),
            ("tape", "", &[], "spec.kind"),
        ] {
            let message = admit(kind, location, devices).unwrap_err();
            assert!(message.starts_with(expected), "{kind} {location}: {message}");
        }
    }
}
