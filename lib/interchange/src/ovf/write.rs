//! Writes a descriptor of version 1, with SATA disks and Intel NICs, which other hypervisors have too.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::vm::{ClockOffset, Firmware, GuestSystem};
use quick_xml::escape::escape;

use super::resource;
use crate::machine::Machine;

const DISK_FORMAT: &str = "http://www.vmware.com/interfaces/specifications/vmdk.html#streamOptimized";
const PORTS_PER_CONTROLLER: usize = 30;

/// `file_sizes` has the size of each disk's file.
pub fn write(machine: &Machine, file_sizes: &[u64]) -> String {
    let (mut files, mut disks) = (Vec::new(), Vec::new());
    for (index, (disk, size)) in machine.disks.iter().zip(file_sizes).enumerate() {
        let (name, capacity) = (escape(disk.file.as_deref().unwrap_or_default()), disk.size.map_or(0, |size| size.0));
        files.push(format!(r#"<File ovf:id="file{index}" ovf:href="{name}" ovf:size="{size}"/>"#));
        disks.push(format!(
            r#"<Disk ovf:diskId="disk{index}" ovf:fileRef="file{index}" ovf:capacity="{capacity}" ovf:format="{DISK_FORMAT}"/>"#
        ));
    }
    let networks: BTreeSet<_> = machine.nics.iter().map(|nic| escape(nic.network.as_str())).collect();
    let networks = networks.iter().map(|name| format!(r#"<Network ovf:name="{name}"/>"#)).collect();
    let [files, disks, networks] = [files, disks, networks].map(|lines| lines.join("\n    "));
    let hardware = [items(machine), settings(machine)].concat().join("\n      ");
    let name = escape(machine.name.as_str());
    // The numbers are CIM's.
    let (system_id, system) = match machine.system {
        GuestSystem::Linux => (101, "other4xLinux64Guest"),
        GuestSystem::Windows => (1, "windows9Server64Guest"),
    };
    format!(
        r#"<?xml version="1.0" encoding="UTF-8"?>
<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/1" xmlns:ovf="http://schemas.dmtf.org/ovf/envelope/1"
    xmlns:rasd="http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/CIM_ResourceAllocationSettingData"
    xmlns:vssd="http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/CIM_VirtualSystemSettingData"
    xmlns:vmw="http://www.vmware.com/schema/ovf" xmlns:berth="https://berth.dev/ovf/1">
  <References>
    {files}
  </References>
  <DiskSection>
    <Info>Disks</Info>
    {disks}
  </DiskSection>
  <NetworkSection>
    <Info>Networks</Info>
    {networks}
  </NetworkSection>
  <VirtualSystem ovf:id="{name}">
    <Info>A virtual machine</Info>
    <Name>{name}</Name>
    <OperatingSystemSection ovf:id="{system_id}" vmw:osType="{system}">
      <Info>Guest system</Info>
    </OperatingSystemSection>
    <VirtualHardwareSection>
      <Info>Hardware</Info>
      <System>
        <vssd:ElementName>Virtual Hardware Family</vssd:ElementName>
        <vssd:InstanceID>0</vssd:InstanceID>
        <vssd:VirtualSystemIdentifier>{name}</vssd:VirtualSystemIdentifier>
        <vssd:VirtualSystemType>vmx-14</vssd:VirtualSystemType>
      </System>
      {hardware}
    </VirtualHardwareSection>
  </VirtualSystem>
</Envelope>
"#
    )
}

#[derive(Default)]
struct Items {
    lines: Vec<String>,
    /// That of the last item.
    id: u32,
}

impl Items {
    /// `settings` are attributes for Berth.
    fn add(&mut self, kind: u32, name: &str, fields: &[(&str, &str)], settings: &str) {
        self.id += 1;
        let is_required = kind != resource::OTHER;
        let (id, kind) = (self.id.to_string(), kind.to_string());
        // The schema wants them in alphabetical order.
        let mut all = BTreeMap::from([("ElementName", name), ("InstanceID", &id), ("ResourceType", &kind)]);
        all.extend(fields.iter().copied().filter(|(_, value)| !value.is_empty()));
        self.lines.push(if is_required { "<Item>" } else { r#"<Item ovf:required="false">"# }.into());
        self.lines.extend(all.into_iter().map(|(key, value)| format!("  <rasd:{key}>{}</rasd:{key}>", escape(value))));
        if !settings.is_empty() {
            self.lines.push(format!("  {}", own_settings(settings)));
        }
        self.lines.push("</Item>".into());
    }
}

fn items(machine: &Machine) -> Vec<String> {
    let mut items = Items::default();
    items.add(resource::CPU, "CPUs", &[("VirtualQuantity", &machine.cpus.to_string())], "");
    let mebibytes = machine.memory.0.div_ceil(1 << 20).to_string();
    items.add(resource::MEMORY, "Memory", &[("AllocationUnits", "byte * 2^20"), ("VirtualQuantity", &mebibytes)], "");
    for (controller, disks) in machine.disks.chunks(PORTS_PER_CONTROLLER).enumerate() {
        let fields = [("ResourceSubType", "vmware.sata.ahci"), ("Address", &controller.to_string())];
        items.add(resource::OTHER_CONTROLLER, &format!("SATA controller {controller}"), &fields, "");
        let parent = items.id.to_string();
        for (port, disk) in disks.iter().enumerate() {
            let index = controller * PORTS_PER_CONTROLLER + port;
            let fields = [
                ("Parent", parent.as_str()),
                ("AddressOnParent", &port.to_string()),
                ("HostResource", &format!("ovf:/disk/disk{index}")),
            ];
            let (bus, serial) = (disk.bus, escape(disk.serial.as_deref().unwrap_or_default()));
            let settings =
                format!(r#"berth:bus="{bus}" berth:serial="{serial}" berth:readOnly="{}""#, disk.is_read_only);
            items.add(resource::DISK, &format!("Disk {}", index + 1), &fields, &settings);
        }
    }
    for (index, nic) in machine.nics.iter().enumerate() {
        let mac = nic.mac.map_or_default(|mac| mac.to_string());
        let fields = [
            ("ResourceSubType", "E1000"),
            ("AutomaticAllocation", "true"),
            ("Connection", &nic.network),
            ("Address", &mac),
        ];
        items.add(resource::NIC, &format!("NIC {}", index + 1), &fields, &format!(r#"berth:model="{}""#, nic.model));
    }
    if machine.has_tpm {
        items.add(resource::OTHER, "TPM", &[("ResourceSubType", "vmware.vtpm")], "");
    }
    items.lines
}

fn settings(machine: &Machine) -> Vec<String> {
    let config =
        |key: &str, value: &str| format!(r#"<vmw:Config ovf:required="false" vmw:key="{key}" vmw:value="{value}"/>"#);
    let mut lines = vec![config("firmware", if machine.firmware == Firmware::Bios { "bios" } else { "efi" })];
    if machine.firmware == Firmware::SecureBoot {
        lines.push(config("bootOptions.efiSecureBootEnabled", "true"));
    }
    let identity = &machine.details.identity;
    if identity.uuid.is_some() || identity.serial.is_some() {
        let [uuid, serial] = [&identity.uuid, &identity.serial].map(|text| escape(text.as_deref().unwrap_or_default()));
        lines.push(format!(r#"<berth:Identity ovf:required="false" berth:uuid="{uuid}" berth:serial="{serial}"/>"#));
    }
    lines.extend(machine.clock.map(|clock| match clock {
        ClockOffset::Utc => own_settings(r#"berth:clock="utc""#),
        ClockOffset::Local => own_settings(r#"berth:clock="local""#),
    }));
    lines
}

fn own_settings(attributes: &str) -> String {
    format!(r#"<berth:Settings ovf:required="false" {attributes}/>"#)
}
