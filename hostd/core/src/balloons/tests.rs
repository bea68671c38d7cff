//! The decisions against a model of guests that fill their memory and follow their balloons at a limited speed.

use proptest::prelude::*;

use super::*;
use crate::testing::vm;

/// In MiB, like all amounts of the model: a host with 16 GiB for VMs, and 1 GiB for itself of which it uses half.
const TOTAL: u64 = 17 * 1024;
const HOST_USE: u64 = 512;
/// For each second and guest.
const FILL_RATE: u64 = 100;
const BALLOON_RATE: u64 = 400;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Kind {
    Standard,
    Density,
    WithoutDriver,
    /// Has a driver that reports figures, and never frees a page.
    Stubborn,
}

#[derive(Clone, Copy, Debug)]
struct ModelGuest {
    kind: Kind,
    size: u64,
    in_use: u64,
    /// The memory that it would fill, including its cache.
    wants: u64,
    held: u64,
    limit: u64,
    asked: u64,
}

impl ModelGuest {
    fn new(kind: Kind, size: u64, in_use: u64) -> Self {
        Self { kind, size, in_use, wants: size, held: 0, limit: size, asked: size }
    }

    fn booked(&self) -> u64 {
        if self.kind == Kind::Standard { self.size } else { self.size * 4 / 5 }
    }

    fn run_a_second(&mut self) {
        if self.kind == Kind::Density {
            self.limit = self.asked.max(self.limit.saturating_sub(BALLOON_RATE)).max(self.in_use);
        }
        self.held = (self.held + FILL_RATE).min(self.wants).min(self.limit);
    }

    fn reading(&self, number: u8) -> GuestMemory {
        let balloon = match self.kind {
            Kind::Standard => Balloon::Unused,
            Kind::WithoutDriver => Balloon::NoDriver,
            Kind::Density | Kind::Stubborn => {
                Balloon::Driver { limit: Bytes::mib(self.limit), in_use: Bytes::mib(self.in_use.min(self.held)) }
            }
        };
        let [size, booked, resident] = [self.size, self.booked(), self.held].map(Bytes::mib);
        GuestMemory { vm: vm(number), size, booked, resident, balloon }
    }
}

#[derive(Default)]
struct ModelHost {
    guests: Vec<ModelGuest>,
    balloons: Balloons,
    second: u64,
}

impl ModelHost {
    fn with(guests: impl IntoIterator<Item = ModelGuest>) -> Self {
        Self { guests: guests.into_iter().collect(), ..Self::default() }
    }

    /// Returns the last pressure. Panics when the kernel would kill.
    fn run(&mut self, seconds: u64) -> Pressure {
        let mut pressure = Pressure::None;
        for _ in 0..seconds {
            self.second += 1;
            self.guests.iter_mut().for_each(ModelGuest::run_a_second);
            let used = HOST_USE + self.guests.iter().map(|guest| guest.held).sum::<u64>();
            assert!(used < TOTAL, "no memory is left in second {}: {:?}", self.second, self.guests);
            let guests = (0..).zip(&self.guests).map(|(number, guest)| guest.reading(number)).collect();
            let reading = MemoryReading { total: Bytes::mib(TOTAL), available: Bytes::mib(TOTAL - used), guests };
            let decision = self.balloons.decide(&reading, BootTime::from_millis(self.second * 1000));
            for (number, guest) in (0..).zip(&mut self.guests) {
                guest.asked = decision.limits.get(&vm(number)).map_or(guest.asked, |limit| limit.0.div_ceil(1 << 20));
                assert!(guest.asked == guest.size || !matches!(guest.kind, Kind::Standard | Kind::WithoutDriver));
            }
            pressure = decision.pressure;
        }
        pressure
    }

    fn limits(&self) -> Vec<u64> {
        self.guests.iter().map(|guest| guest.limit).collect()
    }
}

fn density(in_use: u64) -> ModelGuest {
    ModelGuest::new(Kind::Density, 5120, in_use)
}

#[test]
fn host_with_room_leaves_its_guests_alone() {
    let mut host = ModelHost::with([density(500); 3]);
    assert_eq!((host.run(300), host.limits()), (Pressure::None, vec![5120; 3]));
}

#[test]
fn full_host_takes_caches_and_returns_them_later() {
    let mut host = ModelHost::with([density(500); 4]);
    assert_eq!((host.run(300), host.limits()), (Pressure::TakenBack, vec![4096; 4]));
    host.guests.pop();
    assert_eq!(host.run(120), Pressure::None);
    assert_eq!(host.limits(), [5120; 3]);
}

#[test]
fn untouched_memory_of_a_guaranteed_vm_is_kept_free() {
    let idle = ModelGuest { wants: 100, ..ModelGuest::new(Kind::Standard, 8192, 100) };
    let mut host = ModelHost::with([density(500), density(500), idle]);
    assert_eq!((host.run(300), host.limits()), (Pressure::TakenBack, vec![4096, 4096, 8192]));
}

#[test]
fn guests_without_a_driver_count_in_full() {
    let idle = ModelGuest { wants: 100, ..ModelGuest::new(Kind::WithoutDriver, 5120, 100) };
    assert_eq!(ModelHost::with([idle; 3]).run(60), Pressure::None);
    assert_eq!(ModelHost::with([idle; 4]).run(60), Pressure::Full);
}

#[test]
fn guest_that_keeps_its_memory_makes_the_host_short() {
    for greedy in [density(5120), ModelGuest::new(Kind::Stubborn, 5120, 500)] {
        let mut host = ModelHost::with([greedy, density(500), density(500), density(500)]);
        assert_eq!(host.run(300), Pressure::Short, "{:?}", greedy.kind);
        host.guests[0] = ModelGuest::new(Kind::Standard, 64, 64);
        assert_eq!(host.run(120), Pressure::None, "{:?}", greedy.kind);
    }
}

#[test]
fn stuck_balloon_on_an_empty_host_is_no_shortage() {
    let balloon = Balloon::Driver { limit: Bytes::gib(1), in_use: Bytes::mib(500) };
    let guest = GuestMemory { vm: vm(1), size: Bytes::gib(4), booked: Bytes::gib(3), resident: Bytes::gib(1), balloon };
    let reading = MemoryReading { total: Bytes::gib(16), available: Bytes::gib(14), guests: vec![guest] };
    let mut balloons = Balloons::default();
    let pressures = [0, 60].map(|seconds| balloons.decide(&reading, BootTime::from_millis(seconds * 1000)).pressure);
    assert_eq!(pressures, [Pressure::TakenBack; 2]);
}

#[test]
fn host_without_burstable_vms_has_no_pressure() {
    assert_eq!(ModelHost::with([ModelGuest::new(Kind::Standard, 16_800, 16_800)]).run(300), Pressure::None);
}

proptest! {
    #[test]
    fn host_that_is_booked_full_keeps_every_booking(
        wishes in prop::collection::vec((any::<bool>(), 4..32_u64, 5..60_u64), 1..6),
    ) {
        let parts: u64 = wishes.iter().map(|(_, part, _)| part).sum();
        let guests = wishes.iter().map(|(is_standard, part, percent_in_use)| {
            let booked = 16 * 1024 * part / parts;
            let (kind, size) = if *is_standard { (Kind::Standard, booked) } else { (Kind::Density, booked * 5 / 4) };
            ModelGuest::new(kind, size, size * percent_in_use / 100)
        });
        let mut host = ModelHost::with(guests);
        prop_assert!(host.run(400) <= Pressure::TakenBack);
        prop_assert!(host.guests.iter().all(|guest| guest.limit >= guest.booked()), "{:?}", host.guests);
    }
}
