//! The stored records. Version 1 is frozen: see docs/formats.md.
//!
//! A record has the figures of all subjects during some slots of time. Its body is compressed, because most VMs are idle or
//! change little.

use std::collections::{BTreeMap, BTreeSet};

use berth_frame::FrameError;
use berth_model::{Millis, Timestamp, VmUid};
use serde::{Deserialize, Serialize};

use crate::figures::{Figure, Figures, from_stored, to_stored};
use crate::points::Point;

const KIND: u16 = 0x5553;
const VERSION: u16 = 1;
const COMPRESSION_LEVEL: i32 = 3;
/// Maximum size of an uncompressed record. An hour of 1,000 VMs needs 1 MB.
const MAX_RECORD_BYTES: usize = 32 << 20;

/// One measurement of the host and all its running VMs.
#[derive(Clone, PartialEq, Debug)]
pub struct Round {
    /// Beginning, by the wall clock.
    pub start: Timestamp,
    /// Time since the previous measurement, by a clock that is never set.
    pub length: Millis,
    pub host: Figures,
    pub vms: BTreeMap<VmUid, Figures>,
}

/// The layout of a record. Bytes of the same kind stand together, because that compresses best.
#[derive(Serialize, Deserialize)]
struct StoredBlock {
    slots: Vec<(u64, u32)>,
    subjects: Vec<String>,
    is_summary: bool,
    /// The upper bytes of all values, followed by the lower ones.
    values: Vec<u8>,
}

/// The figures of several subjects in the same slots.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Block {
    /// Start and length of each slot, in milliseconds.
    pub(crate) slots: Vec<(u64, u32)>,
    /// UIDs of VMs, in ascending order after the host, whose name is empty.
    subjects: Vec<String>,
    /// Whether there are peaks and covered times. Without them, a slot is covered by one measurement.
    is_summary: bool,
    /// The stored forms of the values: for each subject, all slots of the first figure, then those of the next one. After the
    /// averages of all subjects follow their peaks, and then the seconds that are covered in each slot.
    values: Vec<u16>,
}

impl Block {
    /// The block of some measurements.
    pub(crate) fn from_rounds(rounds: &[Round]) -> Self {
        let slots = rounds.iter().map(|round| (round.start.as_millis(), stored_length(round.length))).collect();
        let vms: BTreeSet<VmUid> = rounds.iter().flat_map(|round| round.vms.keys().copied()).collect();
        let subjects = std::iter::once(None).chain(vms.into_iter().map(Some));
        let (mut names, mut values) = (Vec::new(), Vec::new());
        for subject in subjects {
            names.push(subject.map_or_else(String::new, |vm| vm.to_string()));
            for figure in Figure::ALL {
                values.extend(rounds.iter().map(|round| {
                    let figures = subject.map_or(Some(&round.host), |vm| round.vms.get(&vm));
                    to_stored(figures.and_then(|figures| figures.get(figure)))
                }));
            }
        }
        Self { slots, subjects: names, is_summary: false, values }
    }

    /// The block of a summary with slots of the same length. All points must begin with one of them.
    pub(crate) fn from_summary(slots: &[Timestamp], length: Millis, points: &BTreeMap<String, Vec<Point>>) -> Self {
        let (mut averages, mut peaks, mut covered) = (Vec::new(), Vec::new(), Vec::new());
        for points in points.values() {
            let at = |slot: &Timestamp| points.iter().find(|point| point.start == *slot);
            for figure in Figure::ALL {
                averages.extend(slots.iter().map(|slot| to_stored(at(slot).and_then(|at| at.average.get(figure)))));
                peaks.extend(slots.iter().map(|slot| to_stored(at(slot).and_then(|at| at.peak.get(figure)))));
            }
            let seconds = |point: &Point| u16::try_from(point.covered.0.div_ceil(1000)).unwrap_or(u16::MAX);
            covered.extend(slots.iter().map(|slot| at(slot).map_or(0, seconds)));
        }
        let length = stored_length(length);
        Self {
            slots: slots.iter().map(|start| (start.as_millis(), length)).collect(),
            subjects: points.keys().cloned().collect(),
            is_summary: true,
            values: [averages, peaks, covered].concat(),
        }
    }

    pub(crate) fn subjects(&self) -> &[String] {
        &self.subjects
    }

    /// The points of a subject, with the length of each slot.
    pub(crate) fn points<'a>(&'a self, subject: &str) -> impl Iterator<Item = (Point, Millis)> + use<'a> {
        let at = self.subjects.binary_search_by(|candidate| candidate.as_str().cmp(subject));
        at.ok().into_iter().flat_map(|at| self.points_at(at))
    }

    fn points_at(&self, subject: usize) -> impl Iterator<Item = (Point, Millis)> + use<'_> {
        let (slots, subjects) = (self.slots.len(), self.subjects.len());
        let figures_at = move |plane: usize, slot: usize| {
            let mut figures = Figures::default();
            for figure in Figure::ALL {
                let row = (plane * subjects + subject) * Figure::ALL.len() + figure as usize;
                figures.set(figure, self.values.get(row * slots + slot).copied().and_then(from_stored));
            }
            figures
        };
        self.slots.iter().enumerate().filter_map(move |(slot, (start, length))| {
            let average = figures_at(0, slot);
            let length = Millis(u64::from(*length));
            let (peak, covered) = if self.is_summary {
                let at = 2 * subjects * Figure::ALL.len() * slots + subject * slots + slot;
                let seconds = self.values.get(at).copied().unwrap_or_default();
                (figures_at(1, slot), Millis(u64::from(seconds) * 1000).min(length))
            } else {
                (average, length)
            };
            let point = Point { start: Timestamp::from_millis(*start), covered, average, peak };
            (!average.is_empty()).then_some((point, length))
        })
    }

    pub(crate) fn encode(&self) -> Result<Vec<u8>, RecordError> {
        let Self { slots, subjects, is_summary, values } = self.clone();
        let upper = values.iter().map(|value| value.to_be_bytes()[0]);
        let values = upper.chain(values.iter().map(|value| value.to_be_bytes()[1])).collect();
        let stored = StoredBlock { slots, subjects, is_summary, values };
        Ok(zstd::bulk::compress(&berth_frame::encode_value(KIND, VERSION, &stored)?, COMPRESSION_LEVEL)?)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let frame = zstd::bulk::decompress(bytes, MAX_RECORD_BYTES)?;
        let StoredBlock { slots, subjects, is_summary, values } = berth_frame::decode_value(KIND, VERSION, &frame)?;
        let (upper, lower) = values.split_at(values.len() / 2);
        let values = upper.iter().zip(lower).map(|(upper, lower)| u16::from_be_bytes([*upper, *lower])).collect();
        Ok(Self { slots, subjects, is_summary, values })
    }
}

fn stored_length(length: Millis) -> u32 {
    u32::try_from(length.0).unwrap_or(u32::MAX)
}

/// Why a record cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("a record cannot be decompressed: {0}")]
    Compression(#[from] std::io::Error),
}
