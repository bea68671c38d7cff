//! Decides which user each VM's QEMU runs as, to limit what a guest can reach if it breaks out of QEMU.
//!
//! Each VM gets its own user if such a user can access the files that libvirt keeps for its QEMU. Otherwise all VMs share
//! the user of libvirt's configuration, and the condition `QemuConfined` says what to do.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use berth_host::backend::BackendError;
use berth_libvirt::QemuUser;
use berth_model::{Condition, Timestamp, VmUid};

use crate::facts::condition;

/// Directories in which libvirt stores a key and screenshots for each QEMU. Debian's packages allow only one user to
/// enter the first.
const LIBVIRT_QEMU_DIRS: [&str; 2] = ["var/lib/libvirt/qemu", "var/cache/libvirt/qemu"];
/// Device whose group may use hardware virtualization.
const KVM_DEVICE: &str = "dev/kvm";

/// The settings and files that decide which user QEMU runs as.
#[derive(Clone, Debug)]
pub struct Confinement {
    /// Root directory below which the files are checked.
    pub root: PathBuf,
    /// Whether each VM should have its own user.
    pub user_per_vm: bool,
}

/// Which user the VMs' QEMU processes run as.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum QemuUsers {
    /// Each VM has its own user, in this group.
    PerVm { gid: u32 },
    /// All VMs share one user, as configured.
    Shared,
    /// All VMs run as root, as configured in libvirt.
    Root,
    /// All VMs share one user, because other users cannot enter this directory.
    SharedByClosedDirectory(PathBuf),
}

impl Confinement {
    /// Decides which user QEMU runs as; `usual` is the user that libvirt uses by default.
    pub fn users(&self, usual: Option<QemuUser>) -> QemuUsers {
        /// Permission of all users to enter a directory.
        const OTHERS_MAY_ENTER: u32 = 0o001;
        let Some(usual) = usual.filter(|_| self.user_per_vm) else {
            return if usual.is_some_and(|usual| usual.uid == 0) { QemuUsers::Root } else { QemuUsers::Shared };
        };
        if usual.uid == 0 {
            return QemuUsers::Root;
        }
        let metadata_of = |path: &str| fs::metadata(self.root.join(path)).ok();
        let is_closed =
            |path: &&str| metadata_of(path).is_some_and(|found| found.permissions().mode() & OTHERS_MAY_ENTER == 0);
        match LIBVIRT_QEMU_DIRS.into_iter().find(is_closed) {
            Some(closed) => QemuUsers::SharedByClosedDirectory(Path::new("/").join(closed)),
            None => QemuUsers::PerVm { gid: metadata_of(KVM_DEVICE).map_or(usual.gid, |device| device.gid()) },
        }
    }

    /// The VM's own user; `None` if VMs share one.
    pub fn user_of(&self, vm: VmUid, usual: Option<QemuUser>) -> Option<QemuUser> {
        match self.users(usual) {
            QemuUsers::PerVm { gid } => Some(QemuUser::for_vm(vm, gid)),
            QemuUsers::Shared | QemuUsers::Root | QemuUsers::SharedByClosedDirectory(_) => None,
        }
    }
}

/// The condition `QemuConfined` of the host.
pub fn qemu_confined_condition(sandbox: bool, users: &QemuUsers, since: Timestamp) -> Condition {
    let build_condition = |holds, reason, message: String| condition("QemuConfined", holds, reason, message, since);
    match (sandbox, users) {
        (_, QemuUsers::Root) => build_condition(
            false,
            "RunsAsRoot",
            "QEMU runs as root, and so would a guest that breaks out of it: set an unprivileged user and group in \
             /etc/libvirt/qemu.conf, then restart libvirt, berth-hostd and the running VMs"
                .to_owned(),
        ),
        (false, _) => build_condition(
            false,
            "NoSandbox",
            "QEMU runs without its seccomp sandbox, so a guest that breaks out of it can make any system call: set \
             seccomp_sandbox = 1 in /etc/libvirt/qemu.conf, then restart libvirt, berth-hostd and the running VMs"
                .to_owned(),
        ),
        (true, QemuUsers::SharedByClosedDirectory(dir)) => {
            let dir = dir.display();
            let message = format!(
                "all VMs share one QEMU user, because other users cannot enter {dir}; a guest that breaks out of QEMU \
                 can read the disks of other VMs: run \
                 `dpkg-statoverride --update --add libvirt-qemu libvirt-qemu 0751 {dir}`, then restart berth-hostd \
                 and the running VMs, or set user_per_vm = false in hostd.toml"
            );
            build_condition(false, "SharedUser", message)
        }
        (true, QemuUsers::Shared) => {
            let message = "QEMU runs in its seccomp sandbox, as an unprivileged user that all VMs share";
            build_condition(true, "UserAndSandbox", message.to_owned())
        }
        (true, QemuUsers::PerVm { .. }) => {
            build_condition(true, "UserPerVm", "each VM's QEMU runs as its own user in its seccomp sandbox".to_owned())
        }
    }
}

/// Adds the remedy if the user of a VM could not reach its TPM. Only Berth's package prepares libvirt's directory for that.
pub fn explain_start_error(mut error: BackendError) -> BackendError {
    if let BackendError::Failed { message, .. } = &mut error
        && message.contains("-swtpm.sock': Permission denied")
    {
        message.insert_str(
            0,
            "the VM's own user cannot reach its TPM; run `setfacl -m group:kvm:x /run/libvirt/qemu/swtpm` on the host after \
             each boot, or set user_per_vm = false in hostd.toml: ",
        );
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT_QEMU_USER: Option<QemuUser> = Some(QemuUser { uid: 64055, gid: 64055 });

    fn temp_confinement(mode: u32, user_per_vm: bool) -> (tempfile::TempDir, Confinement) {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join(LIBVIRT_QEMU_DIRS[0]);
        fs::create_dir_all(&dir).unwrap();
        fs::set_permissions(&dir, fs::Permissions::from_mode(mode)).unwrap();
        let confinement = Confinement { root: root.path().into(), user_per_vm };
        (root, confinement)
    }

    fn reason(sandbox: bool, users: &QemuUsers) -> String {
        qemu_confined_condition(sandbox, users, Timestamp::default()).reason
    }

    #[test]
    fn per_vm_users_require_accessible_libvirt_directory() {
        let (_root, open) = temp_confinement(0o751, true);
        let [one, other] = ["vm1", "vm2"].map(|vm| open.user_of(vm.parse().unwrap(), DEFAULT_QEMU_USER).unwrap());
        assert_ne!(one.uid, other.uid);
        assert_eq!(one.gid, 64055, "without /dev/kvm, the group of libvirt's user is used");
        assert_eq!(reason(true, &open.users(DEFAULT_QEMU_USER)), "UserPerVm");
        let (root, closed) = temp_confinement(0o750, true);
        assert_eq!(closed.user_of("vm1".parse().unwrap(), DEFAULT_QEMU_USER), None);
        let condition = qemu_confined_condition(true, &closed.users(DEFAULT_QEMU_USER), Timestamp::default());
        assert_eq!(condition.reason, "SharedUser");
        assert!(condition.message.contains("0751 /var/lib/libvirt/qemu`"), "{}", condition.message);
        drop(root);
        assert_eq!(
            reason(true, &closed.users(DEFAULT_QEMU_USER)),
            "UserPerVm",
            "a missing directory does not restrict access"
        );
    }

    #[test]
    fn unreachable_tpm_gets_a_remedy() {
        let explain = |message: &str| {
            let error =
                BackendError::Failed { reason: "StartFailed", operation: "starting".into(), message: message.into() };
            explain_start_error(error).to_string()
        };
        assert!(
            explain("Failed to connect to '/run/libvirt/qemu/swtpm/1-a-swtpm.sock': Permission denied")
                .contains("setfacl")
        );
        assert!(!explain("Could not open '/srv/disk': Permission denied").contains("setfacl"));
    }

    #[test]
    fn qemu_group_is_group_of_dev_kvm() {
        let (root, open) = temp_confinement(0o751, true);
        fs::create_dir(root.path().join("dev")).unwrap();
        fs::write(root.path().join(KVM_DEVICE), "").unwrap();
        std::os::unix::fs::chown(root.path().join(KVM_DEVICE), None, Some(993)).unwrap();
        assert_eq!(open.users(DEFAULT_QEMU_USER), QemuUsers::PerVm { gid: 993 });
    }

    #[test]
    fn shared_or_root_user_is_reported() {
        let root_user = Some(QemuUser { uid: 0, gid: 0 });
        for user_per_vm in [true, false] {
            let (_root, host) = temp_confinement(0o751, user_per_vm);
            assert_eq!(host.users(root_user), QemuUsers::Root);
            assert_eq!(host.users(None), QemuUsers::Shared);
        }
        let (_root, shared) = temp_confinement(0o750, false);
        assert_eq!(reason(true, &shared.users(DEFAULT_QEMU_USER)), "UserAndSandbox");
        assert_eq!(reason(false, &shared.users(DEFAULT_QEMU_USER)), "NoSandbox");
        assert_eq!(reason(true, &QemuUsers::Root), "RunsAsRoot");
    }
}
