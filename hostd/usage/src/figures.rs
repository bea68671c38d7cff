//! The measured figures.

/// What is measured. Rates are per second.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Figure {
    /// CPU time per second.
    Cpus,
    /// Time per second in which CPUs of the VM were ready to run but got no CPU thread.
    CpuWait,
    /// Memory in use, as the guest or the host's kernel reports it.
    MemoryUsed,
    /// Resident memory of the VM's QEMU process.
    MemoryResident,
    DiskReadBytes,
    DiskWrittenBytes,
    DiskReads,
    DiskWrites,
    NetworkReceivedBytes,
    NetworkSentBytes,
}

impl Figure {
    /// The order in stored records.
    pub const ALL: [Self; 10] = [
        Self::Cpus,
        Self::CpuWait,
        Self::MemoryUsed,
        Self::MemoryResident,
        Self::DiskReadBytes,
        Self::DiskWrittenBytes,
        Self::DiskReads,
        Self::DiskWrites,
        Self::NetworkReceivedBytes,
        Self::NetworkSentBytes,
    ];
}

/// A value of each figure, if it is known.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Figures([Option<f64>; Figure::ALL.len()]);

impl Figures {
    pub const fn get(&self, figure: Figure) -> Option<f64> {
        self.0[figure as usize]
    }

    pub const fn set(&mut self, figure: Figure, value: Option<f64>) {
        self.0[figure as usize] = value;
    }

    #[must_use]
    pub const fn with(mut self, figure: Figure, value: f64) -> Self {
        self.set(figure, Some(value));
        self
    }

    /// Takes the figures that are unknown here from `other`.
    pub fn fill_from(&mut self, other: &Self) {
        self.0 = std::array::from_fn(|at| self.0[at].or(other.0[at]));
    }

    /// Whether no figure is known.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(Option::is_none)
    }
}

/// Stored form of an unknown value.
const UNKNOWN: u16 = u16::MAX;
/// Bits of a stored value after the exponent.
const MANTISSA_BITS: u32 = 10;
/// The stored exponent 1 stands for 2 to the power of this.
const SMALLEST_EXPONENT: i32 = -16;
/// Largest stored exponent. 63 is only used by [`UNKNOWN`].
const LARGEST_EXPONENT: u16 = 62;

/// Rounds a value to its stored form, with an error of at most 0.05 %. Values below 0.00002 become zero.
pub(crate) fn to_stored(value: Option<f64>) -> u16 {
    let Some(value) = value.filter(|value| !value.is_nan()) else { return UNKNOWN };
    let smallest = 2_f64.powi(SMALLEST_EXPONENT);
    if value < smallest {
        return 0;
    }
    let scaled = value / smallest;
    let exponent = scaled.log2().floor();
    let fraction = scaled / exponent.exp2() - 1.0;
    // Rounding up may reach the next exponent, which the addition then carries into.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "limited to the range before")]
    let stored = ((exponent + 1.0 + fraction) * f64::from(1 << MANTISSA_BITS)).round().min(f64::from(UNKNOWN)) as u16;
    stored.min((LARGEST_EXPONENT << MANTISSA_BITS) | ((1 << MANTISSA_BITS) - 1))
}

pub(crate) fn from_stored(stored: u16) -> Option<f64> {
    let (exponent, fraction) = (stored >> MANTISSA_BITS, stored & ((1 << MANTISSA_BITS) - 1));
    match exponent {
        _ if stored == UNKNOWN => None,
        0 => Some(0.0),
        _ => {
            let fraction = 1.0 + f64::from(fraction) / f64::from(1 << MANTISSA_BITS);
            Some(fraction * 2_f64.powi(i32::from(exponent) - 1 + SMALLEST_EXPONENT))
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn unknown_and_zero_stay_apart() {
        assert_eq!(from_stored(to_stored(None)), None);
        assert_eq!(from_stored(to_stored(Some(f64::NAN))), None);
        for small in [0.0, -1.0, 0.000_01] {
            assert_eq!(from_stored(to_stored(Some(small))), Some(0.0));
        }
    }

    #[test]
    fn too_large_values_become_the_largest_one() {
        for large in [1e15, f64::MAX, f64::INFINITY] {
            let stored = from_stored(to_stored(Some(large))).unwrap();
            assert!(stored > 7e13, "{large} became {stored}");
        }
    }

    proptest! {
        #[test]
        fn stored_values_are_right_to_half_a_thousandth(exponent in -15.0_f64..45.0) {
            let value = exponent.exp2();
            let stored = from_stored(to_stored(Some(value))).unwrap();
            prop_assert!((stored / value - 1.0).abs() < 0.0005, "{} became {}", value, stored);
        }
    }
}
