//! A disk with simulated power failures: an ext4 image on a loop device.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

/// Image size in bytes: several times what a store needs in a few seconds of writes.
const IMAGE_BYTES: u64 = 192 * 1024 * 1024;

pub(crate) struct Disk {
    image: PathBuf,
    mount: PathBuf,
}

impl Disk {
    /// Creates and mounts an empty disk, whose files are in `dir`.
    pub(crate) fn create(dir: &Path, name: &str) -> anyhow::Result<Self> {
        let image = dir.join(format!("{name}.ext4"));
        let file = File::create_new(&image).with_context(|| format!("cannot create {}", image.display()))?;
        file.set_len(IMAGE_BYTES).with_context(|| format!("cannot set the size of {}", image.display()))?;
        run(Command::new("mke2fs").args(["-q", "-t", "ext4", "-F"]).arg(&image))?;
        Self::mount(dir, name, image)
    }

    /// Copies the current content of the disk and mounts it as a new one: the file system replays its journal, as after
    /// a power failure. The writer must be stopped, because copying the image takes time.
    pub(crate) fn copy_after_power_cut(&self, dir: &Path, name: &str) -> anyhow::Result<Self> {
        let image = dir.join(format!("{name}.ext4"));
        // Keep the file sparse: most of the disk is empty.
        run(Command::new("cp").args(["--sparse=always", "--reflink=auto"]).arg(&self.image).arg(&image))?;
        Self::mount(dir, name, image)
    }

    fn mount(dir: &Path, name: &str, image: PathBuf) -> anyhow::Result<Self> {
        let mount = dir.join(name);
        fs::create_dir(&mount).with_context(|| format!("cannot create {}", mount.display()))?;
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&mount))?;
        Ok(Self { image, mount })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.mount
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // A busy mount is detached when its last user exits.
        let _ = Command::new("umount").arg("--lazy").arg(&self.mount).status();
        let _ = fs::remove_file(&self.image);
    }
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} failed ({}): {}", output.status, stderr.trim());
    Ok(())
}
