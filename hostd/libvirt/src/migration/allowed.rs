//! What another host may say in a domain's XML and in a cookie.
//!
//! The result is a new tree that has only the listed elements and attributes. Their values are single words, so none can
//! name a file or add an option to QEMU's command line. Elements that refer to the other host are left out with all their
//! content. Everything else is rejected, because leaving out an unknown device would change the guest's hardware.

use roxmltree::{Document, Node, ParsingOptions};

use crate::element::Element;
use crate::scan::{MAX_XML_BYTES, MAX_XML_NODES};

/// The longest values are the names of dirty bitmaps.
const MAX_VALUE_BYTES: usize = 128;
/// The parser recurses. The image below 16 layers has the deepest elements, at level 22.
const MAX_DEPTH: usize = 32;

/// Why a host does not accept what another has sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Rejection {
    #[error("the other host sent invalid XML: {0}")]
    NotXml(String),
    #[error("the other host sent {0}, which Berth does not accept: undo changes to the domain, or restart the VM")]
    NotAllowed(String),
    #[error("{what}: the source has {found}, but this host has booked {booked}")]
    Differs { what: String, found: String, booked: String },
    #[error("this host has no {0}")]
    Missing(String),
}

/// An element that may occur.
struct Rule {
    name: &'static str,
    /// Separated by spaces. `a` takes any word, `a=b|c` only these values, and `-a` is left out.
    attributes: &'static str,
    content: Content,
    may_repeat: bool,
}

enum Content {
    Children(&'static [Rule]),
    Word,
    /// The element is left out.
    Ignored,
}

const fn parent(name: &'static str, attributes: &'static str, children: &'static [Rule]) -> Rule {
    Rule { name, attributes, content: Content::Children(children), may_repeat: false }
}

const fn empty(name: &'static str, attributes: &'static str) -> Rule {
    parent(name, attributes, &[])
}

const fn word(name: &'static str, attributes: &'static str) -> Rule {
    Rule { name, attributes, content: Content::Word, may_repeat: false }
}

const fn ignored(name: &'static str) -> Rule {
    Rule { name, attributes: "", content: Content::Ignored, may_repeat: true }
}

const fn many(rule: Rule) -> Rule {
    Rule { may_repeat: true, ..rule }
}

const KIB: &str = "unit=KiB";
const ALIAS: Rule = ignored("alias");
const ADDRESS: Rule = empty(
    "address",
    "type=pci|drive|virtio-serial|dimm|isa|usb domain bus slot function multifunction controller target unit port base iobase",
);

const CPU: Rule = parent(
    "cpu",
    "mode=custom|host-passthrough|host-model|maximum match check migratable",
    &[
        word("model", "fallback"),
        word("vendor", ""),
        empty("topology", "sockets dies clusters cores threads"),
        empty("maxphysaddr", "mode=emulate bits"),
        many(empty("feature", "policy name")),
        parent("numa", "", &[many(empty("cell", "id cpus memory unit=KiB"))]),
    ],
);

const HYPERV: Rule = parent(
    "hyperv",
    "mode=custom",
    &[
        empty("relaxed", "state"),
        empty("vapic", "state"),
        empty("spinlocks", "state retries"),
        empty("vpindex", "state"),
        empty("runtime", "state"),
        empty("synic", "state"),
        parent("stimer", "state", &[empty("direct", "state")]),
        empty("reset", "state"),
        empty("frequencies", "state"),
        empty("tlbflush", "state"),
        empty("ipi", "state"),
    ],
);

const DISK: Rule = parent(
    "disk",
    "-type device=disk|cdrom model=virtio|virtio-non-transitional",
    &[
        parent(
            "driver",
            "-name -type -cache -io -discard -discard_no_unref -detect_zeroes -error_policy -rerror_policy -iothread queues",
            &[ignored("iothreads")],
        ),
        ignored("source"),
        ignored("backingStore"),
        ignored("iotune"),
        empty("target", "dev bus=virtio|scsi|sata tray"),
        empty("blockio", "logical_block_size physical_block_size"),
        empty("readonly", ""),
        word("serial", ""),
        empty("boot", "order"),
        empty("alias", "name"),
        ADDRESS,
    ],
);

const CONTROLLER: Rule = parent(
    "controller",
    "type=pci|usb|sata|scsi|virtio-serial index \
     model=pcie-root|pcie-root-port|pci-bridge|pcie-to-pci-bridge|none|virtio-scsi|virtio-non-transitional|qemu-xhci",
    &[empty("model", "name"), empty("target", "chassis chassisNr port"), ALIAS, ADDRESS],
);

const INTERFACE: Rule = parent(
    "interface",
    "type=ethernet",
    &[
        empty("mac", "address"),
        ignored("target"),
        empty("model", "type=virtio|virtio-non-transitional|e1000e|e1000|rtl8139"),
        empty("driver", "-name queues"),
        empty("mtu", "size"),
        empty("link", "state=up|down"),
        empty("rom", "enabled=no"),
        empty("boot", "order"),
        empty("acpi", "index"),
        ALIAS,
        ADDRESS,
    ],
);

const DEVICES: Rule = parent(
    "devices",
    "",
    &[
        ignored("emulator"),
        many(DISK),
        many(CONTROLLER),
        many(INTERFACE),
        ignored("serial"),
        ignored("console"),
        parent(
            "channel",
            "type=unix",
            &[ignored("source"), empty("target", "type=virtio name=org.qemu.guest_agent.0 -state"), ALIAS, ADDRESS],
        ),
        many(parent("input", "type=mouse|keyboard|tablet bus=ps2|usb|virtio", &[ALIAS, ADDRESS])),
        parent("tpm", "model=tpm-crb", &[ignored("backend"), ALIAS]),
        parent("graphics", "type=vnc -socket -port -autoport", &[ignored("listen")]),
        empty("audio", "id type=none"),
        parent("video", "", &[empty("model", "type=vga|virtio|bochs vram=16384 heads=1 primary"), ALIAS, ADDRESS]),
        many(parent("watchdog", "model=itco|i6300esb action=reset|poweroff|shutdown", &[ALIAS, ADDRESS])),
        parent(
            "memballoon",
            "model=virtio|none autodeflate freePageReporting",
            &[empty("stats", "period"), ALIAS, ADDRESS],
        ),
        parent("rng", "model=virtio", &[ignored("backend"), ALIAS, ADDRESS]),
        parent("panic", "model=isa", &[ALIAS, ADDRESS]),
        many(parent(
            "memory",
            "model=dimm",
            &[parent("target", "", &[word("size", KIB), word("node", "")]), ALIAS, ADDRESS],
        )),
    ],
);

const DOMAIN: Rule = parent(
    "domain",
    "type -id",
    &[
        word("name", ""),
        word("uuid", ""),
        word("genid", ""),
        ignored("title"),
        ignored("description"),
        ignored("metadata"),
        word("maxMemory", "slots unit=KiB"),
        word("memory", KIB),
        word("currentMemory", KIB),
        ignored("memoryBacking"),
        ignored("numatune"),
        word("vcpu", "-placement -cpuset current"),
        parent("vcpus", "", &[many(empty("vcpu", "id enabled hotpluggable order"))]),
        ignored("iothreads"),
        ignored("iothreadids"),
        ignored("cputune"),
        ignored("resource"),
        ignored("sysinfo"),
        parent(
            "os",
            "-firmware",
            &[word("type", "arch=x86_64 machine"), ignored("firmware"), ignored("loader"), ignored("nvram")],
        ),
        parent(
            "features",
            "",
            &[
                empty("acpi", ""),
                empty("apic", ""),
                parent("kvm", "", &[empty("hint-dedicated", "state")]),
                HYPERV,
                empty("smm", "state"),
                empty("vmport", "state=off"),
            ],
        ),
        CPU,
        parent("clock", "offset adjustment basis timezone", &[many(empty("timer", "name tickpolicy present"))]),
        ignored("on_poweroff"),
        ignored("on_reboot"),
        ignored("on_crash"),
        ignored("pm"),
        DEVICES,
        ignored("seclabel"),
    ],
);

/// Has no rule for `<domain>`, which libvirt would take as the persistent definition.
const COOKIE: Rule = parent(
    "qemu-migration",
    "",
    &[
        ignored("name"),
        ignored("uuid"),
        ignored("hostname"),
        ignored("hostuuid"),
        ignored("feature"),
        ignored("graphics"),
        ignored("network"),
        ignored("statistics"),
        parent("nbd", "-port", &[many(empty("disk", "target capacity"))]),
        CPU,
        empty("allowReboot", "value"),
        parent("capabilities", "", &[many(empty("cap", "name auto"))]),
        parent("blockDirtyBitmaps", "", &[many(parent("disk", "target", &[many(empty("bitmap", "name alias"))]))]),
        empty(super::cookie::WHOLE_DISKS, ""),
    ],
);

/// The hardware that the guest of this domain sees.
pub(super) fn domain(xml: &str) -> Result<Element, Rejection> {
    copy_root(&parse(xml)?, &DOMAIN)
}

pub(super) fn cookie(cookie: &[u8]) -> Result<Element, Rejection> {
    let xml = str::from_utf8(cookie).map_err(|error| Rejection::NotXml(error.to_string()))?;
    copy_root(&parse(xml)?, &COOKIE)
}

pub(super) fn parse(xml: &str) -> Result<Document<'_>, Rejection> {
    if xml.len() > MAX_XML_BYTES {
        return Err(Rejection::NotXml(format!("it has more than {MAX_XML_BYTES} bytes")));
    }
    check_depth(xml)?;
    let options = ParsingOptions { nodes_limit: MAX_XML_NODES, ..ParsingOptions::default() };
    Document::parse_with_options(xml, options).map_err(|error| Rejection::NotXml(excerpt(&error.to_string())))
}

fn check_depth(xml: &str) -> Result<(), Rejection> {
    use quick_xml::events::Event;

    let (mut reader, mut depth) = (quick_xml::Reader::from_str(xml), 0_usize);
    while depth <= MAX_DEPTH {
        match reader.read_event().map_err(|error| Rejection::NotXml(excerpt(&error.to_string())))? {
            Event::Start(_) => depth += 1,
            Event::End(_) => depth = depth.saturating_sub(1),
            Event::Eof => return Ok(()),
            _ => {}
        }
    }
    Err(Rejection::NotXml(format!("it has more than {MAX_DEPTH} levels")))
}

/// The beginning of another host's text, for a message.
pub(super) fn excerpt(text: &str) -> String {
    text.chars().filter(|character| !character.is_control()).take(MAX_VALUE_BYTES).collect()
}

fn copy_root(document: &Document<'_>, rule: &Rule) -> Result<Element, Rejection> {
    let root = document.root_element();
    copy(root, rule_for(root, std::slice::from_ref(rule), "")?, "")
}

fn rule_for<'a>(node: Node<'_, '_>, rules: &'a [Rule], parent_path: &str) -> Result<&'a Rule, Rejection> {
    let name = node.tag_name().name();
    let path = || format!("{parent_path}/{}", excerpt(name));
    if let Some(namespace) = node.tag_name().namespace() {
        return Err(Rejection::NotAllowed(format!("the element {} of the namespace {}", path(), excerpt(namespace))));
    }
    rules.iter().find(|rule| rule.name == name).ok_or_else(|| Rejection::NotAllowed(format!("the element {}", path())))
}

fn copy(node: Node<'_, '_>, rule: &Rule, parent_path: &str) -> Result<Element, Rejection> {
    let path = format!("{parent_path}/{}", rule.name);
    let text: String = node.children().filter(Node::is_text).filter_map(|text| text.text()).collect();
    let text = text.trim();
    let (mut element, rules) = match rule.content {
        Content::Word if is_word(text) => (Element::with_text(rule.name, text), &[][..]),
        Content::Children(rules) if text.is_empty() => (Element::new(rule.name), rules),
        Content::Word | Content::Children(_) | Content::Ignored => {
            return Err(Rejection::NotAllowed(format!("the text \"{}\" in {path}", excerpt(text))));
        }
    };
    for attribute in node.attributes() {
        if let Some(name) = allowed_attribute(&attribute, rule, &path)? {
            element = element.attr(name, attribute.value());
        }
    }
    for child in node.children().filter(Node::is_element) {
        let rule = rule_for(child, rules, &path)?;
        // Libvirt might read another one than the one that was checked.
        if !rule.may_repeat && element.find(rule.name).is_some() {
            return Err(Rejection::NotAllowed(format!("a second element {path}/{}", rule.name)));
        }
        if !matches!(rule.content, Content::Ignored) {
            element = element.child(copy(child, rule, &path)?);
        }
    }
    Ok(element)
}

/// The name of the attribute; none if it is left out.
fn allowed_attribute(
    attribute: &roxmltree::Attribute<'_, '_>,
    rule: &Rule,
    path: &str,
) -> Result<Option<&'static str>, Rejection> {
    let (name, value) = (attribute.name(), attribute.value());
    for entry in rule.attributes.split_whitespace().filter(|_| attribute.namespace().is_none()) {
        let (allowed_name, choices) = entry.split_once('=').unwrap_or((entry, ""));
        if entry.strip_prefix('-') == Some(name) {
            return Ok(None);
        }
        let is_valid = match (allowed_name, choices) {
            ("cpus", _) => value.split(',').all(is_word),
            // Without dots, it stays in the directory of time zones.
            ("timezone", _) => !value.contains(['.', ':']) && value.split(['/', '+']).all(is_word),
            (_, "") => is_word(value),
            (_, choices) => choices.split('|').any(|choice| choice == value),
        };
        if allowed_name == name && is_valid {
            return Ok(Some(allowed_name));
        }
    }
    Err(Rejection::NotAllowed(format!("the attribute {}=\"{}\" of {path}", excerpt(name), excerpt(value))))
}

fn is_word(text: &str) -> bool {
    (1..=MAX_VALUE_BYTES).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte))
}
