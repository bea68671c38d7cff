//! Sparse files in pax archives, which the tar library does not expand.
//!
//! The data begins with decimal numbers on lines: how many ranges there are, then offset and length of each. The ranges
//! follow from the next block on.

use std::collections::VecDeque;
use std::io::{self, BufRead as _, BufReader, Read};
use std::ops::Range;

use super::damaged;
use crate::Result;

/// Takes 16 MiB of memory.
const MAX_RANGES: u64 = 1 << 20;
/// The largest number and its line end.
const MAX_LINE_BYTES: u64 = 21;

/// Yields zeros without end after the last range.
pub(super) struct SparseReader<R> {
    input: BufReader<R>,
    ranges: VecDeque<Range<u64>>,
    position: u64,
}

impl<R: Read> SparseReader<R> {
    pub(super) fn new(input: R) -> Result<Self> {
        let (mut input, mut map_bytes) = (BufReader::new(input), 0);
        let mut number = || -> Result<u64> {
            let mut line = String::new();
            map_bytes += input.by_ref().take(MAX_LINE_BYTES).read_line(&mut line).map_err(damaged)?;
            line.trim_end().parse().map_err(damaged)
        };
        let (count, mut ranges, mut end) = (number()?, VecDeque::new(), 0);
        if count > MAX_RANGES {
            return Err(damaged("a file has more than a million holes"));
        }
        for _ in 0..count {
            let start = number()?;
            if start < end {
                return Err(damaged("the ranges of a file overlap"));
            }
            end = start.saturating_add(number()?);
            ranges.push_back(start..end);
        }
        input.read_exact(&mut vec![0; map_bytes.next_multiple_of(512) - map_bytes]).map_err(damaged)?;
        Ok(Self { input, ranges, position: 0 })
    }
}

impl<R: Read> Read for SparseReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.ranges.front().is_some_and(|range| range.end <= self.position) {
            self.ranges.pop_front();
        }
        let length = match self.ranges.front() {
            Some(range) if range.start <= self.position => {
                self.input.by_ref().take(range.end - self.position).read(buffer)?
            }
            Some(range) => io::repeat(0).take(range.start - self.position).read(buffer)?,
            None => io::repeat(0).read(buffer)?,
        };
        self.position += length as u64;
        Ok(length)
    }
}
