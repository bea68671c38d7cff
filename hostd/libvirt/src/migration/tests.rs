use berth_host::device::Device;
use berth_host::step::DomainSpec;
use berth_model::testing::{empty_volume_spec, volume_uid};
use berth_model::vm::{Accelerator, Firmware, GuestOverrides, GuestSystem};
use berth_model::volume::{Disk, DiskBus};

use super::cookie::Cookie;
use super::patch::{Booking, Patched, patch};
use super::*;
use crate::capabilities::{Capabilities, FirmwareFiles};
use crate::user::QemuUser;
use crate::xml::disk::{DiskKind, VolumeFile};
use crate::xml::testing::{self, LibvirtRelease, assert_golden};
use crate::xml::{self, BaseImage, DiskFormat, VmFiles};

const NEWEST: LibvirtRelease = LibvirtRelease::Libvirt11Qemu10;
const SECURE_FIRMWARE: &str = "/usr/share/OVMF/OVMF_CODE_4M.ms.fd";

fn recorded(release: LibvirtRelease, name: &str) -> String {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures");
    fs::read_to_string(fixtures.join(release.directory()).join("migration").join(name)).unwrap()
}

/// A host that has booked a VM.
#[derive(Clone)]
struct Target {
    spec: DomainSpec,
    files: VmFiles,
    capabilities: Capabilities,
    local_disks: Vec<VolumeUid>,
}

impl Target {
    fn new(spec: DomainSpec, mut files: VmFiles) -> Self {
        let mut capabilities = testing::capabilities(NEWEST, spec.accelerator);
        capabilities.machines.machine_types.extend(["pc-q35-9.2", "pc-q35-7.2", "pc-q35-7.1"].map(String::from));
        let variables = "/usr/share/OVMF/OVMF_VARS_4M.ms.fd".into();
        capabilities.firmware =
            vec![FirmwareFiles { code: SECURE_FIRMWARE.into(), variables, needs_smm: true, has_keys: true }];
        capabilities.hyperv = None;
        files.qemu_user = Some(QemuUser { uid: 2_100_000_001, gid: 993 });
        Self { local_disks: vec![VolumeUid(spec.metadata.vm.0)], spec, files, capabilities }
    }

    /// For `changed.xml`: a vCPU, memory, a NIC, a shared and a local volume were added while it ran.
    fn of_changed_vm() -> Self {
        let (with_nics, mut files) = testing::two_nic_spec(Accelerator::Tcg);
        let mut spec = testing::shared_cpu_spec(Accelerator::Tcg);
        (spec.cpus, spec.queues, spec.memory) = (2, 2, Bytes::mib(192));
        spec.resources.memory.clear();
        let Device::Nic(network, mut nic, model) = with_nics.devices[0].clone() else { unreachable!() };
        nic.address.mac = "52:54:00:80:00:03".parse().unwrap();
        spec.devices.push(Device::Nic(network, nic, model));
        files.taps.names_and_mtus.truncate(1);
        files.base_image = Some(BaseImage { path: "/images/0123456789abcdefghjk.img".into(), format: DiskFormat::Raw });
        for (number, bus) in [(2, DiskBus::Scsi), (1, DiskBus::Virtio)] {
            let (volume, name) = (volume_uid(number), "data".parse().unwrap());
            let disk =
                Disk { volume, name, bus, read_only: false, serial: None, spec: empty_volume_spec(Bytes::mib(1)) };
            spec.devices.push(Device::Disk(disk));
            let (path, io_support) = (format!("/volumes/{number}").into(), files.io_support);
            let file = VolumeFile {
                path,
                base_image: None,
                kind: DiskKind::Qcow2File,
                sector_size: 512,
                io_support,
                is_preallocated: false,
                lower: Vec::new(),
            };
            files.volumes.push(file);
        }
        let mut target = Self::new(spec, files);
        target.local_disks.push(volume_uid(2));
        target
    }

    /// For `uefi.xml`: pinned, with TPM, and with root ports as spare slots.
    fn of_uefi_vm() -> Self {
        let mut spec = testing::pinned_spec(Accelerator::Tcg, &[10, 11], &[(1, 32)]);
        (spec.guest.firmware, spec.guest.tpm) = (Firmware::SecureBoot, true);
        Self::new(spec, testing::files())
    }

    fn patch(&self, source: &str) -> Result<Patched, String> {
        let Self { spec, files, capabilities, local_disks } = self;
        let (domain, _) = xml::domain(spec, files, capabilities).unwrap();
        let booking = Booking { spec, domain: &domain, capabilities, local_disks, slices: BTreeMap::new() };
        patch(source, &booking).map_err(|error| error.to_string())
    }

    fn render(&self) -> String {
        xml::render(&self.spec, &self.files, &self.capabilities).unwrap().xml
    }

    /// Each case is a text of `source`, its replacement, and a part of the error.
    fn assert_rejects(&self, source: &str, cases: &[(&str, &str, &str)]) {
        self.patch(source).unwrap();
        for (old, new, expected) in cases {
            let error = self.patch(&source.replacen(old, new, 1)).expect_err(new);
            assert!(error.contains(expected), "{new}: {error}");
        }
    }
}

#[test]
fn recorded_domains_match_golden_files() {
    for release in LibvirtRelease::ALL {
        for (name, target) in [("changed.xml", Target::of_changed_vm()), ("uefi.xml", Target::of_uefi_vm())] {
            let xml = target.patch(&recorded(release, name)).unwrap().domain.render().unwrap();
            assert!(!xml.contains("/source/") && !xml.contains("source-tap"), "{xml}");
            assert_golden(release, &format!("incoming-{name}"), &xml);
        }
    }
}

#[test]
fn everything_that_berth_renders_is_accepted() {
    let mut windows = testing::pinned_spec(Accelerator::Kvm, &[2, 3], &[(0, 128)]);
    windows.guest = GuestOverrides { system: Some(GuestSystem::Windows), ..GuestOverrides::default() }.resolve(vec![]);
    windows.guest.firmware = Firmware::Bios;
    let media = vec![BaseImage { path: "/images/setup".into(), format: DiskFormat::Raw }];
    for (spec, files) in [
        (windows, VmFiles { media, sector_size: 4096, ..testing::files() }),
        (testing::pinned_spec(Accelerator::Kvm, &[4, 5, 8, 9], &[(0, 512), (1, 1024)]), testing::files()),
        (testing::two_iothread_spec(Accelerator::Kvm), testing::files()),
        (testing::shared_cpu_spec(Accelerator::Kvm), testing::files()),
        testing::two_nic_spec(Accelerator::Kvm),
        testing::all_hardware_spec(),
    ] {
        let target = Target::new(spec, files);
        let sorted_words = |xml: String| {
            let mut words: Vec<_> = xml.split(|c: char| " \n<>/".contains(c)).map(str::to_owned).collect();
            words.sort();
            words
        };
        let patched = target.patch(&target.render()).unwrap().domain.render().unwrap();
        assert_eq!(sorted_words(patched), sorted_words(target.render()));
    }
}

#[test]
fn unknown_parts_are_rejected_by_name() {
    let qemu = "<q:commandline xmlns:q='http://libvirt.org/schemas/domain/qemu/1.0'/><os>";
    let deep = format!("<metadata>{}", "<a>".repeat(100_000));
    Target::of_changed_vm().assert_rejects(
        &recorded(NEWEST, "changed.xml"),
        &[
            ("<os>", qemu, "/domain/commandline of the namespace http://libvirt.org/schemas/domain/qemu/1.0"),
            ("<os>", "<os><kernel>/boot/vmlinuz</kernel>", "the element /domain/os/kernel"),
            ("<devices>", "<devices><filesystem/>", "the element /domain/devices/filesystem"),
            ("<devices>", "<devices><hostdev/>", "the element /domain/devices/hostdev"),
            ("<readonly/>", "<readonly/><mirror/>", "the element /domain/devices/disk/mirror"),
            ("<mtu ", "<script path='/bin/sh'/><mtu ", "the element /domain/devices/interface/script"),
            ("<rom ", "<rom file='/etc/shadow' ", "file=\"/etc/shadow\" of /domain/devices/interface/rom"),
            ("<rom enabled", "<rom xmlns:x='x' x:enabled", "enabled=\"no\" of /domain/devices/interface/rom"),
            ("device='disk'", "device='lun'", "device=\"lun\" of /domain/devices/disk"),
            ("model='dimm'", "model='nvdimm'", "model=\"nvdimm\" of /domain/devices/memory"),
            (">Westmere<", ">Westmere,kvm=off<", "the text \"Westmere,kvm=off\" in /domain/cpu/model"),
            ("<acpi/>", "<acpi>on</acpi>", "the text \"on\" in /domain/features/acpi"),
            ("<os>", "<memory unit='KiB'>1</memory><os>", "a second element /domain/memory"),
            ("<memory unit='KiB'", "<memory unit='GiB'", "unit=\"GiB\" of /domain/memory"),
            ("<domain ", "<!DOCTYPE domain [<!ENTITY a 'b'>]><domain ", "invalid XML"),
            ("<metadata>", &deep, "more than 32 levels"),
            ("<metadata>", &" ".repeat(1 << 20), "more than 1048576 bytes"),
        ],
    );
}

#[test]
fn only_the_booked_vm_is_accepted() {
    let more_vcpus = "<vcpu id='2' enabled='yes'";
    Target::of_changed_vm().assert_rejects(
        &recorded(NEWEST, "changed.xml"),
        &[
            ("<domain type='qemu'", "<domain type='kvm'", "the accelerator: the source has kvm"),
            ("<name>berth-0", "<name>berth-1", "the name: the source has berth-1"),
            ("<uuid>", "<uuid>0", "the uuid"),
            ("<vcpu id='2' enabled='no'", more_vcpus, "vCPUs: the source has 3, but this host has booked 2"),
            (">4</vcpu>", ">64</vcpu>", "the maximum of vCPUs"),
            (">196608</memory>", ">262144</memory>", "the memory in KiB: the source has 262144"),
            (">131072</size>", ">262144</size>", "the memory in KiB: the source has 327680"),
            ("memory='65536'", "memory='065536'", "\"065536\" as the size of a NUMA node"),
            (">1048576</maxMemory>", ">9048576</maxMemory>", "the maximum memory"),
            ("pc-q35-9.2", "microvm", "this host has no machine type microvm"),
            ("<os>", "<os><loader>/etc/shadow</loader>", "the firmware: the source has UEFI"),
            ("<serial>seed", "<serial>other", "the disks: the source has"),
            ("<readonly/>", "", "the access to disk seed: the source has writable"),
            ("bus='scsi'", "bus='sata'", "the bus of disk"),
            ("queues='4'", "queues='1000'", "the number of queues"),
            ("52:54:00:80:00:03", "52:54:00:80:00:04", "the NICs: the source has 52:54:00:80:00:04"),
            ("<devices>", "<devices><tpm/>", "the TPM: the source has one"),
            ("<seclabel type='static'", "<seclabel type='dynamic'", "the user of shared disks"),
        ],
    );
    let cells = "<numa><cell id='0' memory='32768'/><cell id='1' memory='32768'/></numa></cpu>";
    Target::of_uefi_vm().assert_rejects(
        &recorded(NEWEST, "uefi.xml"),
        &[
            (SECURE_FIRMWARE, "/etc/shadow", "this host has no UEFI firmware /etc/shadow"),
            ("</cpu>", cells, "the number of NUMA nodes: the source has 2"),
        ],
    );
}

/// Tries each value and each text in turn.
#[test]
fn no_path_of_the_source_reaches_libvirt() {
    for (name, target) in [("changed.xml", Target::of_changed_vm()), ("uefi.xml", Target::of_uefi_vm())] {
        let source = recorded(NEWEST, name);
        let places = source.match_indices("='").chain(source.match_indices('>'));
        let mut accepted = 0;
        for position in places.map(|(start, found)| start + found.len()) {
            let mut changed = source.clone();
            changed.insert_str(position, "/secret");
            if let Ok(patched) = target.patch(&changed) {
                assert!(!patched.domain.render().unwrap().contains("/secret"), "{}", &changed[..position]);
                accepted += 1;
            }
        }
        assert!(accepted > 10, "what refers to the source is replaced, not rejected");
    }
}

#[test]
fn disks_are_copied_whole_unless_images_are_the_same() {
    let (source, same) = (recorded(NEWEST, "changed.xml"), Target::of_changed_vm());
    let patched = same.patch(&source).unwrap();
    assert_eq!((patched.copy, patched.copied_disks), (DiskCopy::Incremental, vec!["vda".into(), "sda".into()]));
    let changes: [fn(&mut VmFiles); 4] = [
        |files| files.base_image = None,
        |files| files.base_image = testing::files().base_image,
        |files| files.volumes[0].base_image = testing::files().base_image,
        |files| files.volumes[0].kind = DiskKind::RawDevice,
    ];
    for change in changes {
        let mut other = same.clone();
        change(&mut other.files);
        assert_eq!(other.patch(&source).unwrap().copy, DiskCopy::Whole);
    }
}

#[test]
fn only_shared_disks_need_direct_io() {
    let (source, mut target) = (recorded(NEWEST, "changed.xml"), Target::of_changed_vm());
    target.files.volumes[0].io_support.direct_io = false;
    target.patch(&source).unwrap();
    target.files.volumes[1].io_support.direct_io = false;
    assert!(target.patch(&source).unwrap_err().starts_with("this host has no direct I/O to the shared volume"));
}

#[test]
fn offer_has_sizes_of_disks_and_queues_of_nics() {
    for release in LibvirtRelease::ALL {
        let xml = recorded(release, "changed.xml").replace("<driver name='qemu'/>", "<driver queues='3'/>");
        let offer = Offer { xml, cookie: recorded(release, "changed-cookie.xml").into_bytes() };
        let volumes = [VolumeUid(testing::domain_metadata().vm.0), volume_uid(1), volume_uid(2)];
        assert_eq!(offer.disk_sizes().unwrap(), volumes.map(|volume| (volume, Bytes::mib(1))).into());
        assert_eq!(offer.nic_queues().unwrap(), [("52:54:00:80:00:03".parse().unwrap(), 3)].into());
    }
}

#[test]
fn cookie_cannot_carry_a_definition_or_another_name() {
    let (cookie, metadata) = (recorded(NEWEST, "changed-cookie.xml"), testing::domain_metadata());
    let with_domain = cookie.replace("<nbd>", "<domain type='qemu'/><nbd>");
    let error = Cookie::read(with_domain.as_bytes()).err().unwrap().to_string();
    assert!(error.contains("the element /qemu-migration/domain"), "{error}");

    let renamed = Cookie::read(cookie.replace("<name>berth-", "<name>other-").as_bytes()).unwrap();
    let answer = Cookie::read(&renamed.into_answer(DiskCopy::Whole)).unwrap();
    assert_eq!(answer.disk_copy(), DiskCopy::Whole);
    let passed_on = answer.for_libvirt(metadata.cluster, metadata.vm);
    assert!(passed_on.contains("Westmere") && !passed_on.contains("other-") && !passed_on.contains("whole"));
}

#[test]
fn only_flags_of_the_topology_are_adapted_to_another_qemu() {
    let metadata = testing::domain_metadata();
    let has_flag_after = |release, features: &str| {
        let cookie = Cookie::read(recorded(release, "changed-cookie.xml").as_bytes()).unwrap();
        let adapted = cookie.with_own_topology_flags(&format!("guest CPU doesn't match specification: {features}"))?;
        let xml = adapted.for_libvirt(metadata.cluster, metadata.vm);
        assert!(xml.contains(r#"check="full""#) && xml.contains("pclmuldq"), "{xml}");
        Some(xml.contains(r#"name="ht""#))
    };
    assert_eq!(has_flag_after(LibvirtRelease::Libvirt9Qemu7, "extra features: ht"), Some(true));
    assert_eq!(has_flag_after(NEWEST, "missing features: ht,pclmuldq"), Some(false));
    assert_eq!(has_flag_after(NEWEST, "missing features: pclmuldq"), None);
}

#[test]
fn offer_has_no_table_cache_and_no_arguments() {
    let original = recorded(NEWEST, "uefi.xml");
    let cache = "><metadata_cache><max_size unit='bytes'>1</max_size></metadata_cache></driver>";
    let arguments = "<q:commandline xmlns:q='qemu'><q:arg value='-global'/></q:commandline>\
        <q:capabilities xmlns:q='qemu'><q:del capability='thread-context'/></q:capabilities></domain>";
    let driver = original.find("<driver name='qemu'").unwrap();
    let end = driver + original[driver..].find("/>").unwrap();
    let with_both = [&original[..end], cache, &original[end + 2..]].concat().replace("</domain>", arguments);
    assert!(allowed::domain(&with_both).is_err());
    let offered = allowed::domain(&source::without_settings_of_host(&with_both)).unwrap();
    assert_eq!(offered.render(), allowed::domain(&original).unwrap().render());
}
