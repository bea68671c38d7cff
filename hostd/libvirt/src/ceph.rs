//! Disks in Ceph: their XML, and the secret through which libvirt passes the key to QEMU.

use std::path::{Path, PathBuf};
use std::time::Duration;

use berth_host::backend::BackendError;
use berth_model::Uid;
use berth_model::storage::RbdPool;
use roxmltree::Node;
use virt::secret::Secret;

use crate::element::Element;
use crate::execute::LibvirtBackend;
use crate::metadata::{child, uuid_of};

const SECRET_PREFIX: &str = "berth-pool-";
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// How QEMU reaches an RBD image.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CephSource {
    /// UID of the pool in Berth.
    pub pool: Uid,
    /// Each with its port, unless that is the default.
    pub monitors: Vec<(String, Option<u16>)>,
    pub user: String,
    pub settings_file: PathBuf,
}

impl CephSource {
    pub fn new(pool: Uid, monitors: &[String], user: &str, settings_file: PathBuf) -> Self {
        let monitors = monitors.iter().filter_map(|monitor| RbdPool::split_monitor(monitor)).collect();
        Self { pool, monitors, user: user.to_owned(), settings_file }
    }

    /// `image` is `POOL/NAME`.
    pub(crate) fn to_element(&self, image: &Path) -> Element {
        let host = |(name, port): &(String, Option<u16>)| {
            Element::new("host").attr("name", name).attr_if(port.is_some(), "port", port.unwrap_or_default())
        };
        let secret = Element::new("secret").attr("type", "ceph").attr("usage", secret_name(self.pool));
        Element::new("source")
            .attr("protocol", "rbd")
            .attr("name", image.display())
            .children(self.monitors.iter().map(host))
            .child(Element::new("config").attr("file", self.settings_file.display()))
            .child(Element::new("auth").attr("username", &self.user).child(secret))
    }

    pub(crate) fn of_disk(disk: Node<'_, '_>) -> Option<Self> {
        let source = child(disk, "source")?;
        let auth = child(source, "auth").or_else(|| child(disk, "auth"))?;
        let monitor = |host: Node<'_, '_>| {
            Some((host.attribute("name")?.to_owned(), host.attribute("port").and_then(|port| port.parse().ok())))
        };
        Some(Self {
            pool: child(auth, "secret")?.attribute("usage")?.strip_prefix(SECRET_PREFIX)?.parse().ok()?,
            monitors: source.children().filter(|node| node.has_tag_name("host")).filter_map(monitor).collect(),
            user: auth.attribute("username")?.to_owned(),
            settings_file: child(source, "config")?.attribute("file")?.into(),
        })
    }
}

impl LibvirtBackend {
    /// Libvirt keeps the key in memory only, so call this whenever a QEMU is about to open a disk.
    pub fn set_ceph_key(&self, pool: Uid, key: Vec<u8>) -> Result<(), BackendError> {
        let (link, name) = (self.block_connection.clone(), secret_name(pool));
        let secret = Element::new("secret")
            .attr("ephemeral", "yes")
            .attr("private", "yes")
            .child(Element::with_text("uuid", uuid_of(&name)))
            .child(Element::new("usage").attr("type", "ceph").child(Element::with_text("name", name)));
        let xml = secret.render().expect("a UID has only letters and digits");
        self.block_connection.call(CALL_TIMEOUT, move |connection| {
            let result = Secret::define_xml(connection, &xml, 0).and_then(|secret| secret.set_value(&key, 0));
            result.map_err(|error| link.backend_error("PoolUnavailable", "giving libvirt the key for Ceph", &error))
        })
    }
}

fn secret_name(pool: Uid) -> String {
    format!("{SECRET_PREFIX}{pool}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_is_read_as_it_was_written() {
        let monitors = ["mon.example".into(), "[fd00::1]:3300".into()];
        let source = CephSource::new("p".parse().unwrap(), &monitors, "vms", "/etc/ceph/berth.conf".into());
        assert_eq!(source.monitors, [("mon.example".into(), None), ("fd00::1".into(), Some(3300))]);
        let xml = Element::new("disk").child(source.to_element(Path::new("vms/berth-a"))).render().unwrap();
        assert_eq!(CephSource::of_disk(roxmltree::Document::parse(&xml).unwrap().root_element()), Some(source));
    }
}
