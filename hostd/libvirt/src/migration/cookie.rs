//! Cookies, in which the libvirt daemons of a migration tell each other what the domain's XML lacks.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use berth_model::{ClusterId, Millis, VmUid};

use super::DiskCopy;
use super::allowed::{self, Rejection};
use crate::element::Element;
use crate::metadata;

/// Berth's own element in the target's cookie, for [`DiskCopy::Whole`].
pub(super) const WHOLE_DISKS: &str = "berth-whole-disks";

/// Libvirt refuses a cookie with the UUID of its own machine, which hosts of the same make or template can share.
const OTHER_HOST_UUID: &str = "62657274-6820-8065-8572-20686f737421";

/// CPU flags that a guest with several cores per socket always sees, but that QEMU reports only since 10.0. Libvirt takes that
/// for a difference between the CPUs.
const TOPOLOGY_FLAGS: [&str; 2] = ["ht", "cmp_legacy"];

/// The allowed parts of a cookie.
pub(super) struct Cookie(pub(super) Element);

impl Cookie {
    pub(super) fn read(bytes: &[u8]) -> Result<Self, Rejection> {
        allowed::cookie(bytes).map(Self)
    }

    pub(super) fn disk_copy(&self) -> DiskCopy {
        if self.0.find(WHOLE_DISKS).is_some() { DiskCopy::Whole } else { DiskCopy::Incremental }
    }

    /// The cookie that this host's QEMU would have sent, if `error` says that libvirt has refused [`TOPOLOGY_FLAGS`]. All other
    /// features are still compared.
    pub(super) fn with_own_topology_flags(&self, error: &str) -> Option<Self> {
        let words: Vec<_> = error.split([' ', ',', ';']).collect();
        let refused: Vec<_> = TOPOLOGY_FLAGS.into_iter().filter(|flag| words.contains(flag)).collect();
        let cpu = self.0.find("cpu").filter(|_| !refused.is_empty())?;
        let is_refused = |part: &Element| part.attribute("name").is_some_and(|name| refused.contains(&name));
        let is_required = |flag: &str| {
            let mut features = cpu.find_all("feature");
            features.any(|feature| {
                feature.attribute("name") == Some(flag) && feature.attribute("policy") == Some("require")
            })
        };
        let added = refused.iter().filter(|flag| !is_required(flag));
        let cpu = cpu
            .without_content()
            .children(cpu.elements().iter().filter(|part| !is_refused(part)).cloned())
            .children(added.map(|flag| Element::new("feature").attr("policy", "require").attr("name", flag)));
        let others = self.0.elements().iter().filter(|part| part.name() != "cpu").cloned();
        Some(Self(self.0.without_content().children(others).child(cpu)))
    }

    /// The target's answer to an offer.
    pub(super) fn into_answer(self, copy: DiskCopy) -> Vec<u8> {
        render(&self.0.children((copy == DiskCopy::Whole).then(|| Element::new(WHOLE_DISKS)))).into_bytes()
    }

    /// The cookie for this host's libvirt.
    pub(super) fn for_libvirt(&self, cluster: ClusterId, vm: VmUid) -> String {
        let cookie = Element::new("qemu-migration")
            .child(Element::with_text("name", metadata::domain_name(vm)))
            .child(Element::with_text("uuid", metadata::domain_uuid(cluster, vm)))
            .child(Element::with_text("hostname", "peer"))
            .child(Element::with_text("hostuuid", OTHER_HOST_UUID))
            .children(self.0.elements().iter().filter(|part| part.name() != WHOLE_DISKS).cloned());
        render(&cookie)
    }
}

/// Takes the cookie of this host's Perform. The names are those of the statistics of a job, but copied disks do not count.
pub(super) fn statistics(cookie: &[u8]) -> Option<BTreeMap<String, u64>> {
    let document = allowed::parse(str::from_utf8(cookie).ok()?).ok()?;
    let fields = metadata::child(document.root_element(), "statistics")?.children();
    Some(fields.filter_map(|field| Some((field.tag_name().name().to_owned(), field.text()?.parse().ok()?))).collect())
}

/// Takes the same cookie. None if the migration has not paused the guest.
pub(super) fn time_since_pause(cookie: &[u8], now: SystemTime) -> Option<Millis> {
    let stopped = statistics(cookie)?.remove("stopped").filter(|millis| *millis > 0)?;
    let since = now.duration_since(SystemTime::UNIX_EPOCH + Duration::from_millis(stopped)).ok()?;
    u64::try_from(since.as_millis()).ok().map(Millis)
}

fn render(cookie: &Element) -> String {
    cookie.render().expect("the values of an allowed cookie are words")
}
