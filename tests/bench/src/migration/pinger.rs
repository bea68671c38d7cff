//! A peer that pings a guest through a tap. It is no VM, because the timers of an emulated guest would blur the gap.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use berth_hostsys::tap::Tap;
use berth_lab::Lab;
use berth_model::network::MacAddress;
use nix::sched::{CloneFlags, setns};

use super::PEER_HOST;

const INTERVAL: Duration = Duration::from_millis(5);
/// Precedes each frame of a tap; zeros ask for no offloads.
const TAP_HEADER: [u8; 10] = [0; 10];
const ARP: [u8; 2] = [8, 6];
const IPV4: [u8; 2] = [8, 0];

#[derive(Clone, Copy)]
pub(super) struct Endpoint {
    pub(super) mac: MacAddress,
    pub(super) address: Ipv4Addr,
}

pub(super) struct Pinger {
    tap: File,
    own: Endpoint,
    guest: Endpoint,
}

impl Pinger {
    /// Opens a tap of the peers' host.
    pub(super) fn open(lab: &Lab, tap: &str, own: Endpoint, guest: Endpoint) -> Result<Self> {
        let daemon = lab.pid(PEER_HOST)?.context("the daemon of the peers' host does not run")?;
        let open = || {
            setns(File::open(format!("/proc/{daemon}/ns/net"))?, CloneFlags::CLONE_NEWNET)?;
            Ok::<_, anyhow::Error>(Tap::open(tap, false)?.into_queue())
        };
        // On a thread of its own, which ends in that namespace.
        let tap = std::thread::scope(|scope| scope.spawn(open).join()).map_err(|_| anyhow!("a thread panicked"))??;
        Ok(Self { tap, own, guest })
    }

    /// Returns the result of `work`, and the longest time between two answers of the guest meanwhile.
    pub(super) fn longest_gap_during<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<(T, Duration)> {
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let pinging = scope.spawn(|| self.ping_until(&is_done));
            let result = work();
            is_done.store(true, Ordering::Relaxed);
            Ok((result?, pinging.join().map_err(|_| anyhow!("a thread panicked"))??))
        })
    }

    fn ping_until(&self, is_done: &AtomicBool) -> Result<Duration> {
        let (request, mut buffer) = (self.echo_request(), [0; 2048]);
        let (mut last_answer, mut longest) = (None::<Instant>, Duration::ZERO);
        while !is_done.load(Ordering::Relaxed) {
            self.send(IPV4, &request)?;
            std::thread::sleep(INTERVAL);
            while let Ok(length) = (&self.tap).read(&mut buffer) {
                let Some((kind, packet)) = buffer[TAP_HEADER.len() + 12..length].split_first_chunk() else { continue };
                if *kind == ARP && packet.get(24..28) == Some(&self.own.address.octets()) {
                    self.send(ARP, &self.arp_reply())?;
                } else if *kind == IPV4 && is_echo_reply(packet) {
                    longest =
                        longest.max(last_answer.replace(Instant::now()).map_or(Duration::ZERO, |at| at.elapsed()));
                }
            }
        }
        ensure!(last_answer.is_some_and(|at| at.elapsed() < Duration::from_secs(1)), "the guest does not answer");
        Ok(longest)
    }

    fn send(&self, kind: [u8; 2], packet: &[u8]) -> Result<()> {
        Ok((&self.tap).write_all(&[&TAP_HEADER[..], &self.guest.mac.0, &self.own.mac.0, &kind, packet].concat())?)
    }

    fn echo_request(&self) -> Vec<u8> {
        // IPv4 of 28 bytes with 64 hops to live, for ICMP; then an echo request with its checksum.
        let start = [0x45, 0, 0, 28, 0, 0, 0, 0, 64, 1];
        let addresses = [self.own.address.octets(), self.guest.address.octets()].concat();
        let checksum = internet_checksum(&[&start[..], &addresses].concat());
        [&start[..], &checksum.to_be_bytes(), &addresses, &[8, 0, 0xf7, 0xff, 0, 0, 0, 0]].concat()
    }

    fn arp_reply(&self) -> Vec<u8> {
        let (own, guest, reply_for_ipv4_on_ethernet) = (self.own, self.guest, [0, 1, 8, 0, 6, 4, 0, 2]);
        [&reply_for_ipv4_on_ethernet[..], &own.mac.0, &own.address.octets(), &guest.mac.0, &guest.address.octets()]
            .concat()
    }
}

fn is_echo_reply(packet: &[u8]) -> bool {
    let (protocol, kind) = (packet.get(9), packet.get(20));
    (protocol, kind) == (Some(&1), Some(&0))
}

fn internet_checksum(bytes: &[u8]) -> u16 {
    let words = bytes.chunks_exact(2).map(|pair| u16::from_be_bytes([pair[0], pair[1]]));
    !words.fold(0, |sum: u16, word| {
        let (sum, has_carry) = sum.overflowing_add(word);
        sum + u16::from(has_carry)
    })
}
