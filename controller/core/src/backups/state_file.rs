//! A backup of the state in parts, each encoded when it is needed. That of a large cluster has more than a gigabyte.

use std::io::{self, BufRead as _, BufReader, PipeReader, Read as _};
use std::thread::{self, JoinHandle};

use berth_model::Timestamp;
use berth_state::{Cluster, backup};

/// Dropping it ends the encoder. That has a thread only in order to pause, so the parts depend on nothing but the state.
pub(crate) struct StateFile {
    bytes: BufReader<PipeReader>,
    /// None after the last part.
    encoder: Option<JoinHandle<io::Result<()>>>,
}

impl StateFile {
    pub(crate) fn new(view: Cluster, made_by: String, now: Timestamp) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        let encode = move || backup::write(writer, &backup::header(&view, &made_by, now), &view).map(drop);
        let encoder = thread::Builder::new().name("state backup".into()).spawn(encode)?;
        Ok(Self { bytes: BufReader::new(reader), encoder: Some(encoder) })
    }

    pub(crate) const fn has_ended(&self) -> bool {
        self.encoder.is_none()
    }

    /// After an error, the file is incomplete.
    pub(crate) fn next_part(&mut self, max_bytes: u64) -> io::Result<Vec<u8>> {
        let mut part = Vec::new();
        self.bytes.by_ref().take(max_bytes).read_to_end(&mut part)?;
        if self.bytes.fill_buf()?.is_empty()
            && let Some(encoder) = self.encoder.take()
        {
            encoder.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        }
        Ok(part)
    }
}

#[cfg(test)]
mod tests {
    use berth_model::testing::NOW;
    use berth_state::testing::World;

    use super::*;

    #[test]
    fn parts_make_the_file_and_none_is_empty() {
        let view = World::with_address_pool().cluster;
        let whole = backup::write(Vec::new(), &backup::header(&view, "test", NOW), &view).unwrap();
        for size in [100, whole.len() - 1, whole.len(), whole.len() + 1] {
            let mut file = StateFile::new(view.clone(), "test".into(), NOW).unwrap();
            for expected in whole.chunks(size) {
                assert!(!file.has_ended());
                assert_eq!(file.next_part(size as u64).unwrap(), expected);
            }
            assert!(file.has_ended());
        }
    }
}
