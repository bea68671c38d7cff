//! Where a pool keeps the sidecars and markers of its disks: in a directory, or as objects in Ceph.

use crate::StorageError;
use crate::directory::Directory;

pub trait Notes {
    /// `None` if it does not exist.
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StorageError>;

    /// Creates or replaces a note in one step, if it is still wanted right before that. Returns whether it was.
    fn write_if(&self, name: &str, content: &[u8], is_wanted: &dyn Fn() -> bool) -> Result<bool, StorageError>;

    fn write(&self, name: &str, content: &[u8]) -> Result<(), StorageError> {
        self.write_if(name, content, &|| true).map(drop)
    }

    /// A missing note is no error.
    fn remove(&self, name: &str) -> Result<(), StorageError>;

    /// At least the names of all owners and records of existing disks.
    fn names(&self) -> Result<Vec<String>, StorageError>;
}

impl Notes for Directory {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StorageError> {
        Self::read(self, name)
    }

    fn write_if(&self, name: &str, content: &[u8], is_wanted: &dyn Fn() -> bool) -> Result<bool, StorageError> {
        Self::write_if(self, name, content, is_wanted)
    }

    fn remove(&self, name: &str) -> Result<(), StorageError> {
        self.remove_written(name)
    }

    fn names(&self) -> Result<Vec<String>, StorageError> {
        Self::names(self).map_err(StorageError::io("listing", self.path()))
    }
}
