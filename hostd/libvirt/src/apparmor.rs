//! Lets a merge write to its layers under AppArmor (decision 45).
//!
//! libvirt denies a domain all writes to the files below its disks. For a merge, it adds rules that allow them, but a denial
//! always wins. So the denials of just those layers are removed first. libvirt loads the profile, and writes it anew afterwards.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

const PROFILES: &str = "/etc/apparmor.d/libvirt";

/// Grants nothing by itself. Without AppArmor, it does nothing.
pub(crate) fn remove_denials(domain_uuid: &str, layers: &[&PathBuf]) -> io::Result<()> {
    remove_denials_from(&Path::new(PROFILES).join(format!("libvirt-{domain_uuid}.files")), layers)
}

fn remove_denials_from(file: &Path, layers: &[&PathBuf]) -> io::Result<()> {
    let rules = match fs::read_to_string(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    let denial_of = |layer: &&PathBuf| Ok(format!("deny \"{}\" w,", layer.canonicalize()?.display()));
    let denials: Vec<String> = layers.iter().map(denial_of).collect::<io::Result<_>>()?;
    let kept: String =
        rules.split_inclusive('\n').filter(|rule| denials.iter().all(|denial| denial != rule.trim())).collect();
    if kept == rules {
        return Ok(());
    }
    // Half a profile would take its disks from the guest.
    let temporary = file.with_extension("new");
    fs::write(&temporary, kept)?;
    fs::rename(temporary, file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_and_other_layers_stay_denied() {
        let dir = tempfile::tempdir().unwrap();
        let [file, layer, link] = ["rules", "dm-1", "link"].map(|name| dir.path().join(name));
        fs::write(&layer, "").unwrap();
        std::os::unix::fs::symlink(&layer, &link).unwrap();
        remove_denials_from(&file, &[&link]).unwrap();
        let kept = format!("  \"{0}\" rk,\n  deny \"{0}0\" w,\n  deny \"/image\" w,\n", layer.display());
        fs::write(&file, format!("  deny \"{}\" w,\n{kept}", layer.display())).unwrap();
        remove_denials_from(&file, &[&link]).unwrap();
        assert_eq!(fs::read_to_string(file).unwrap(), kept);
    }
}
