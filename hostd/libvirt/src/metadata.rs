//! Identifies the domains of a cluster by their name, their UUID and their metadata.
//!
//! Nothing else records that a domain belongs to Berth, so there is no list that could be lost or outdated.

use berth_host::step::DomainMetadata;
pub use berth_model::vm::{derived_uuid as domain_uuid, uuid_of};
use berth_model::{Epoch, Incarnation, Stamp, VmUid};
use roxmltree::Node;

use crate::element::Element;

/// XML namespace of the metadata.
pub const NAMESPACE: &str = "https://berth.dev/domain/1";

/// Prefix of the names of all our domains.
pub const NAME_PREFIX: &str = "berth-";

pub fn domain_name(vm: VmUid) -> String {
    format!("{NAME_PREFIX}{vm}")
}

/// The VM whose domain has this name. This is only a hint, because any domain can have such a name.
pub fn vm_of_name(name: &str) -> Option<VmUid> {
    name.strip_prefix(NAME_PREFIX)?.parse().ok()
}

/// The metadata that Berth stores in a domain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredMetadata {
    /// Identifies the VM and the placement for which the domain was started.
    pub metadata: DomainMetadata,
    /// Features that are missing because this host does not support them, one sentence each.
    pub degraded: Vec<String>,
    /// Differences between the running VM and its definition, one sentence each; `None` if they have not been checked
    /// yet.
    pub differences: Option<Vec<String>>,
}

/// Why the metadata of a domain is invalid. Such a domain is treated as foreign.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    #[error("the Berth metadata has no {0}")]
    MissingField(&'static str),
    /// A field has an invalid value.
    #[error("the Berth metadata has an invalid {field} {value:?}: {reason}")]
    InvalidField {
        field: &'static str,
        /// The invalid value, shortened.
        value: String,
        reason: String,
    },
}

impl StoredMetadata {
    pub(crate) fn to_element(&self) -> Element {
        let names = ["berth:vm", "berth:degraded", "berth:differs"];
        self.fill_element(Element::new(names[0]).attr("xmlns:berth", NAMESPACE), names[1], names[2])
    }

    /// The element in the form that libvirt expects when it replaces metadata: libvirt adds the namespace itself.
    pub(crate) fn to_replacement_element(&self) -> Element {
        self.fill_element(Element::new("vm"), "degraded", "differs")
    }

    fn fill_element(&self, element: Element, degraded: &'static str, differences: &'static str) -> Element {
        let DomainMetadata { cluster, vm, project, name, stamp, restart_count, boot_file } = &self.metadata;
        let found = self.differences.iter().flatten();
        element
            .attr("cluster", cluster)
            .attr("uid", vm)
            .attr("project", project)
            .attr("name", name)
            .attr("incarnation", stamp.incarnation)
            .attr("epoch", stamp.epoch)
            .attr("restarts", restart_count)
            .attr_if(boot_file.is_some(), "boot-file", boot_file.map_or_default(|file| file.to_string()))
            .attr_if(self.differences.is_some(), "read-back", "yes")
            .children(self.degraded.iter().map(|sentence| Element::with_text(degraded, sentence)))
            .children(found.map(|sentence| Element::with_text(differences, sentence)))
    }

    /// Reads the metadata from a `<domain>` element. Returns `None` if there is none, which means that the domain is
    /// foreign.
    pub fn read(domain: Node<'_, '_>) -> Option<Result<Self, MetadataError>> {
        let vm = child(domain, "metadata")?.children().find(|node| node.has_tag_name((NAMESPACE, "vm")))?;
        Some(Self::read_element(vm))
    }

    fn read_element(vm: Node<'_, '_>) -> Result<Self, MetadataError> {
        let metadata = DomainMetadata {
            cluster: parse_attribute(vm, "cluster")?,
            vm: parse_attribute(vm, "uid")?,
            project: parse_attribute(vm, "project")?,
            name: parse_attribute(vm, "name")?,
            stamp: Stamp {
                incarnation: Incarnation(parse_attribute(vm, "incarnation")?),
                epoch: Epoch(parse_attribute(vm, "epoch")?),
            },
            restart_count: parse_attribute(vm, "restarts")?,
            boot_file: vm.has_attribute("boot-file").then(|| parse_attribute(vm, "boot-file")).transpose()?,
        };
        let sentences = |name| -> Vec<String> {
            let of_that_name = vm.children().filter(|node| node.has_tag_name((NAMESPACE, name)));
            of_that_name.filter_map(|node| node.text().map(str::to_owned)).collect()
        };
        let is_read_back = vm.attribute("read-back") == Some("yes");
        Ok(Self { metadata, degraded: sentences("degraded"), differences: is_read_back.then(|| sentences("differs")) })
    }
}

fn parse_attribute<T>(vm: Node<'_, '_>, name: &'static str) -> Result<T, MetadataError>
where
    T: std::str::FromStr,
    T::Err: std::fmt::Display,
{
    let value = vm.attribute(name).ok_or(MetadataError::MissingField(name))?;
    value.parse().map_err(|error: T::Err| MetadataError::InvalidField {
        field: name,
        value: value.chars().take(80).collect(),
        reason: error.to_string(),
    })
}

pub(crate) fn child<'a, 'input>(node: Node<'a, 'input>, name: &str) -> Option<Node<'a, 'input>> {
    node.children().find(|child| child.has_tag_name(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xml::testing;

    #[test]
    fn domain_uuid_is_derived_from_cluster_and_vm() {
        let uuid = |cluster: &str, vm: &str| domain_uuid(cluster.parse().unwrap(), vm.parse().unwrap());
        assert_eq!(uuid("c", "v"), uuid("c", "v"));
        assert_ne!(uuid("c", "v"), uuid("c", "w"));
        assert_ne!(uuid("c", "v"), uuid("d", "v"));
        let text = uuid("c", "v");
        assert_eq!(text.len(), 36);
        assert_eq!(text.as_bytes()[14], b'8');
        assert!(matches!(text.as_bytes()[19], b'8' | b'9' | b'a' | b'b'));
    }

    #[test]
    fn metadata_survives_round_trip() {
        for differences in [None, Some(vec![]), Some(vec!["one queue".to_owned(), "a > b".to_owned()])] {
            let marked = StoredMetadata {
                metadata: testing::domain_metadata(),
                degraded: vec!["a < b & \"c\"".to_owned()],
                differences,
            };
            let metadata = Element::new("metadata").child(marked.to_element());
            let domain = Element::new("domain").child(metadata).render().unwrap();
            let document = roxmltree::Document::parse(&domain).unwrap();
            assert_eq!(StoredMetadata::read(document.root_element()), Some(Ok(marked)));
        }
    }

    #[test]
    fn missing_and_damaged_metadata_are_distinguished() {
        let read = |text: &str| {
            let document = roxmltree::Document::parse(text).unwrap();
            StoredMetadata::read(document.root_element())
        };
        assert_eq!(read("<domain/>"), None);
        assert_eq!(read("<domain><metadata><vm xmlns='https://else.where/1' cluster='c'/></metadata></domain>"), None);
        let damaged =
            read(&format!("<domain><metadata><x:vm xmlns:x='{NAMESPACE}' cluster='C C'/></metadata></domain>"));
        assert!(matches!(damaged, Some(Err(MetadataError::InvalidField { field: "cluster", .. }))), "{damaged:?}");
        let short = read(&format!("<domain><metadata><x:vm xmlns:x='{NAMESPACE}' cluster='c'/></metadata></domain>"));
        assert_eq!(short, Some(Err(MetadataError::MissingField("uid"))));
    }

    #[test]
    fn vm_is_parsed_from_domain_name() {
        assert_eq!(vm_of_name("berth-abc"), Some("abc".parse().unwrap()));
        assert_eq!(vm_of_name("berth-"), None);
        assert_eq!(vm_of_name("web"), None);
        assert_eq!(vm_of_name(&domain_name("abc".parse().unwrap())), Some("abc".parse().unwrap()));
    }
}
