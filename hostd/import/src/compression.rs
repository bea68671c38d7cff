//! Decompresses whatever the usual tool of each format does.

use std::io::{self, BufRead, BufReader, Read};

use bzip2::bufread::BzDecoder;
use flate2::bufread::GzDecoder;
use liblzma::stream::{CONCATENATED, Stream};

use crate::work_dir::BUFFER_BYTES;

/// A decompressor may use 256 MiB: `xz -9` needs 65 MiB, `zstd --long` 128 MiB.
pub(crate) const MEMORY_BITS: u32 = 28;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Compression {
    Gzip,
    Xz,
    Zstd,
    Bzip2,
}

impl Compression {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Xz => "xz",
            Self::Zstd => "zstd",
            Self::Bzip2 => "bzip2",
        }
    }

    pub(crate) fn detect(start: &[u8]) -> Option<Self> {
        match start {
            [0x1f, 0x8b, 8, ..] => Some(Self::Gzip),
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Some(Self::Xz),
            // pzstd begins with a skippable frame.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Some(Self::Zstd),
            [b'B', b'Z', b'h', b'1'..=b'9', ..] => Some(Self::Bzip2),
            _ => None,
        }
    }

    pub(crate) fn decoder<'a>(self, input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
        let input = BufReader::with_capacity(BUFFER_BYTES, input);
        Ok(match self {
            Self::Gzip => Box::new(Streams::new(input, b"\x1f\x8b", GzDecoder::new, GzDecoder::into_inner)),
            Self::Bzip2 => Box::new(Streams::new(input, b"BZh", BzDecoder::new, BzDecoder::into_inner)),
            Self::Xz => {
                let stream = Stream::new_stream_decoder(1 << MEMORY_BITS, CONCATENATED)?;
                Box::new(liblzma::bufread::XzDecoder::new_stream(input, stream))
            }
            Self::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(input)?;
                decoder.window_log_max(MEMORY_BITS)?;
                Box::new(decoder)
            }
        })
    }
}

/// Reads one stream after the other, and ignores other data behind them: padding, or the signature of a firmware.
struct Streams<R, D> {
    /// None at the end.
    current: Option<D>,
    magic: &'static [u8],
    begin: fn(R) -> D,
    end: fn(D) -> R,
}

impl<R, D> Streams<R, D> {
    fn new(input: R, magic: &'static [u8], begin: fn(R) -> D, end: fn(D) -> R) -> Self {
        Self { current: Some(begin(input)), magic, begin, end }
    }
}

impl<R: BufRead, D: Read> Read for Streams<R, D> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(decoder) = &mut self.current {
            let length = decoder.read(buffer)?;
            if length > 0 || buffer.is_empty() {
                return Ok(length);
            }
            let mut input = (self.end)(self.current.take().expect("it was just read"));
            // The buffer may end within the magic.
            let next = input.fill_buf()?;
            if !next.is_empty() && next.iter().zip(self.magic).all(|(found, expected)| found == expected) {
                self.current = Some((self.begin)(input));
            }
        }
        Ok(0)
    }
}
