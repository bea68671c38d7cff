//! A guest of libvirt alone, on a VXLAN that `ip` sets up, which `virsh` migrates with QEMU's own TLS.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use berth_lab::Lab;
use berth_model::mobility::MigrationSettings;

use super::pinger::{Endpoint, Pinger};
use super::{BerthGuest, FILLED, HOSTS, MEMORY_MIB, PEER_HOST, output_of};
use crate::real::Image;

const DOMAIN: &str = "plain";
const TAP: &str = "plain-tap";
const GUEST_MAC: &str = "52:54:00:00:00:02";
const PEER_MAC: &str = "52:54:00:00:00:03";
const BOOT_TIMEOUT: Duration = Duration::from_secs(600);

/// One certificate for both ends of both hosts.
const CREATE_CERTIFICATES: &str = r"
new='openssl req -x509 -newkey rsa:2048 -nodes -days 1'
$new -subj /CN=ca -keyout ca-key.pem -out ca-cert.pem -addext keyUsage=keyCertSign
$new -subj /CN=host -keyout server-key.pem -out server-cert.pem -CA ca-cert.pem -CAkey ca-key.pem \
    -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:host
cp server-key.pem client-key.pem
cp server-cert.pem client-cert.pem
";

/// Restarts the libvirtd of both hosts with certificates for migrations.
pub(super) fn set_up_tls(lab: &Lab, dir: &Path) -> Result<()> {
    let certificates = dir.join("tls");
    fs::create_dir(&certificates)?;
    output_of(Command::new("sh").args(["-ec", CREATE_CERTIFICATES]).current_dir(&certificates))?;
    for host in HOSTS {
        let (config, libvirtd) = (lab.member_dir(host)?.join("etc-libvirt/qemu.conf"), format!("{host}-libvirtd"));
        let settings =
            format!("migrate_tls_x509_cert_dir = \"{}\"\nmigrate_tls_x509_verify = 1\n", certificates.display());
        fs::write(&config, fs::read_to_string(&config)? + &settings)?;
        lab.stop(&libvirtd)?;
        lab.start(&libvirtd)?;
        lab.wait_ready(&libvirtd)?;
    }
    Ok(())
}

pub(super) struct PlainGuest<'a> {
    lab: &'a Lab,
}

impl<'a> PlainGuest<'a> {
    /// Starts it on the first host, and waits until it has filled its memory.
    pub(super) fn start(lab: &'a Lab, dir: &Path, image: &Image, like: &BerthGuest) -> Result<(Self, Pinger)> {
        connect_hosts(lab)?;
        let [disk, seed, console, xml] =
            ["qcow2", "seed", "console", "xml"].map(|kind| dir.join(format!("plain.{kind}")));
        output_of(
            Command::new("qemu-img").args(["create", "-f", "qcow2", "-F", "qcow2", "-b"]).args([&image.path, &disk]),
        )?;
        fs::copy(&like.seed, &seed)?;
        let BerthGuest { machine_type, cpu_model, .. } = like;
        let domain = format!(
            "<domain type='qemu'><name>{DOMAIN}</name><memory unit='MiB'>{MEMORY_MIB}</memory><vcpu>1</vcpu>
             <os><type machine='{machine_type}'>hvm</type></os><features><acpi/></features>
             <cpu mode='custom' check='none'><model>{cpu_model}</model></cpu><devices>
             <disk type='file'><driver type='qcow2' cache='none'/><source file='{}'/><target dev='vda' bus='virtio'/></disk>
             <disk type='file'><source file='{}'/><target dev='vdb' bus='virtio'/><readonly/></disk>
             <interface type='ethernet'><mac address='{GUEST_MAC}'/><target dev='{TAP}' managed='no'/>
             <model type='virtio'/></interface>
             <serial type='file'><source path='{}' append='on'/></serial></devices></domain>",
            disk.display(),
            seed.display(),
            console.display(),
        );
        fs::write(&xml, domain)?;
        output_of(lab.command_in(HOSTS[0], "virsh")?.arg("create").arg(&xml))?;
        let started = Instant::now();
        while !String::from_utf8_lossy(&fs::read(&console)?).contains(FILLED) {
            ensure!(started.elapsed() < BOOT_TIMEOUT, "the plain guest has not filled its memory");
            std::thread::sleep(Duration::from_millis(200));
        }
        let peer = Endpoint { mac: PEER_MAC.parse()?, address: Ipv4Addr::new(172, 16, 0, 3) };
        let guest = Endpoint { mac: GUEST_MAC.parse()?, address: Ipv4Addr::new(172, 16, 0, 2) };
        Ok((Self { lab }, Pinger::open(lab, TAP, peer, guest)?))
    }

    /// With the streams and the auto-converge of Berth's defaults. The limit of downtime is QEMU's in both.
    pub(super) fn migrate(&self, from: &str, to: &str) -> Result<()> {
        let socket = self.lab.member_dir(to)?.join("run/libvirt/libvirt-sock");
        let mut virsh = self.lab.command_in(from, "virsh")?;
        virsh
            .args(["migrate", "--live", "--unsafe", "--auto-converge", "--tls", "--tls-destination", "host"])
            .args(["--parallel", "--parallel-connections", &MigrationSettings::default().streams.to_string()])
            .args(["--migrateuri", &format!("tcp://{}", self.lab.member(to)?.address)])
            .args([DOMAIN, &format!("qemu+unix:///system?socket={}", socket.display())]);
        output_of(&mut virsh).map(drop)
    }
}

/// Gives each host a tap on a bridge with a tunnel that floods and learns.
fn connect_hosts(lab: &Lab) -> Result<()> {
    let hosts = [HOSTS[0], HOSTS[1], PEER_HOST];
    for host in hosts {
        let mut commands = vec![
            "ip link add plain up type bridge forward_delay 0".to_owned(),
            "ip link add plain-tunnel up master plain type vxlan id 7 dstport 4790".to_owned(),
            format!("ip tuntap add {TAP} mode tap vnet_hdr"),
            format!("ip link set {TAP} up master plain"),
        ];
        for other in hosts.into_iter().filter(|other| *other != host) {
            let address = lab.member(other)?.address;
            commands.push(format!("bridge fdb append 00:00:00:00:00:00 dev plain-tunnel dst {address}"));
        }
        lab.exec_in(host, &["sh", "-ec", &commands.join("\n")])?;
    }
    Ok(())
}
