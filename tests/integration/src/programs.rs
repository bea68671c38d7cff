//! Runs programs of the last release and current ones in one lab.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use berth_lab::Binaries;
use tempfile::TempDir;

use crate::{Cli, World, machine};

/// The programs that a lab starts from now on. Running processes are not affected.
#[derive(Debug)]
pub struct Programs {
    released_dir: PathBuf,
    /// Links to the programs that are started next.
    links: TempDir,
}

impl Programs {
    /// Starts with the programs of the last release.
    ///
    /// # Panics
    /// When they cannot be built.
    pub fn released() -> Self {
        let links = tempfile::Builder::new().prefix("berth-programs-").tempdir_in("/var/tmp");
        let programs =
            Self { released_dir: machine::released_program_dir(), links: links.expect("/var/tmp is writable") };
        programs.use_released();
        programs
    }

    /// Selects the programs of the last release for the next starts.
    ///
    /// # Panics
    /// When they are missing.
    pub fn use_released(&self) {
        self.link_to(&self.released_dir);
    }

    /// Selects the current programs for the next starts.
    ///
    /// # Panics
    /// When they are not built.
    pub fn use_current(&self) {
        self.link_to(&machine::program_dir());
    }

    /// The command line of the last release, as the operator of a cluster.
    pub fn released_cli(&self, world: &World) -> Cli {
        Cli::from_program(self.released_dir.join("berth"), world.lab().admin_config_path())
    }

    pub(crate) fn binaries(&self) -> Binaries {
        machine::binaries(0);
        Binaries::in_dir(self.links.path())
    }

    fn link_to(&self, dir: &Path) {
        for name in ["berth-controller", "berth-hostd"] {
            let (program, link) = (dir.join(name), self.links.path().join(name));
            assert!(program.is_file(), "{} is missing", program.display());
            let new = self.links.path().join("new");
            symlink(program, &new).and_then(|()| std::fs::rename(&new, &link)).expect("the directory is writable");
        }
    }
}
