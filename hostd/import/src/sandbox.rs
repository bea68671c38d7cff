//! Runs a program that parses untrusted data, on the assumption that the data takes it over.
//!
//! - It runs as an unprivileged user, with limits on memory, CPU time and file size.
//! - Landlock lets it read programs, libraries and its input, and write only its output.
//! - A seccomp filter denies sockets and the tracing of other processes, and keeps it in its process group.
//!
//! Both restrictions apply to a thread and its children, so a short-lived thread restricts itself and starts the
//! program. That needs no namespaces, which the daemon's systemd unit forbids.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use berth_transfer::Process;
use landlock::{
    ABI, Access as _, AccessFs, PathBeneath, Ruleset, RulesetAttr as _, RulesetCreated, RulesetCreatedAttr as _,
    RulesetStatus, path_beneath_rules,
};
use nix::libc;
use nix::unistd::{User, geteuid, getpgrp};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule,
};

/// The names under which the program opens its files. They need no access to the directories above the files.
pub(crate) const INPUT: &str = "/proc/self/fd/0";
pub(crate) const OUTPUT: &str = "/proc/self/fd/1";

const ADDRESS_SPACE_BYTES: u64 = 1 << 30;
/// For all converters together; each has about ten threads.
const MAX_THREADS: u32 = 1024;
/// The ID of the user `nobody` and of its group.
const NOBODY: u32 = 65534;

const READABLE: [&str; 10] = [
    "/bin",
    "/lib",
    "/lib64",
    "/usr/bin",
    "/usr/lib",
    "/usr/lib64",
    "/usr/local/bin",
    "/usr/local/lib",
    "/etc/ld.so.cache",
    "/dev/urandom",
];

const DENIED_CALLS: [i64; 20] = [
    libc::SYS_socket,
    libc::SYS_connect,
    libc::SYS_bind,
    libc::SYS_sendmsg,
    libc::SYS_sendmmsg,
    // Its operations bypass this filter.
    libc::SYS_io_uring_setup,
    libc::SYS_kill,
    libc::SYS_pidfd_open,
    libc::SYS_ptrace,
    libc::SYS_process_vm_readv,
    libc::SYS_process_vm_writev,
    libc::SYS_setsid,
    libc::SYS_unshare,
    libc::SYS_bpf,
    libc::SYS_perf_event_open,
    libc::SYS_keyctl,
    libc::SYS_add_key,
    // Memory that the limit on the address space does not count.
    libc::SYS_shmget,
    libc::SYS_memfd_create,
    // Landlock covers this only since Linux 6.2.
    libc::SYS_truncate,
];
/// Marks the second number that a system call has on kernels with the x32 ABI.
const X32_BIT: i64 = 0x4000_0000;

pub(crate) struct Sandbox<'a> {
    pub(crate) user: &'a str,
    /// Both files are opened read-only, and must be in a directory that other users cannot enter.
    pub(crate) input: &'a File,
    pub(crate) output: &'a File,
    pub(crate) max_output_bytes: u64,
    pub(crate) cpu_time: Duration,
}

impl Sandbox<'_> {
    pub(crate) fn start(&self, arguments: &[&str]) -> io::Result<Process> {
        // The files stay ours, so that the program cannot change their permissions or attributes.
        self.input.set_permissions(Permissions::from_mode(0o644))?;
        self.output.set_permissions(Permissions::from_mode(0o666))?;
        let mut command = Command::new("/usr/bin/prlimit");
        if geteuid().is_root() {
            let user = User::from_name(self.user)?.filter(|user| !user.uid.is_root());
            let (uid, gid) = user.map_or((NOBODY, NOBODY), |user| (user.uid.as_raw(), user.gid.as_raw()));
            command.uid(uid).gid(gid).arg(format!("--nproc={MAX_THREADS}"));
        }
        command
            .arg(format!("--as={ADDRESS_SPACE_BYTES}"))
            .arg(format!("--cpu={}", self.cpu_time.as_secs().max(1)))
            .arg(format!("--fsize={}", self.max_output_bytes))
            .args(["--core=0", "--"])
            .args(arguments)
            .env_clear()
            .env("PATH", "/usr/local/bin:/usr/bin:/bin")
            // Otherwise glibc reserves 64 MiB of address space for each thread.
            .env("MALLOC_ARENA_MAX", "1")
            .current_dir("/")
            .stdin(self.input.try_clone()?)
            .stdout(self.output.try_clone()?);
        Process::start(&mut command, |command, group| {
            std::thread::scope(|scope| {
                let thread = std::thread::Builder::new().spawn_scoped(scope, || {
                    self.restrict_files().and_then(|()| restrict_calls(group)).map_err(io::Error::other)?;
                    command.spawn()
                })?;
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            })
        })
    }

    fn restrict_files(&self) -> Result<(), Box<dyn Error + Send + Sync>> {
        let rules = Ruleset::default()
            .handle_access(AccessFs::from_all(ABI::V5))?
            .create()?
            .add_rules(path_beneath_rules(READABLE, AccessFs::from_read(ABI::V5)))?
            .add_rules(path_beneath_rules(["/dev/null"], AccessFs::ReadFile | AccessFs::WriteFile))?
            .add_rule(PathBeneath::new(self.input, AccessFs::ReadFile))?
            .add_rule(PathBeneath::new(self.output, AccessFs::ReadFile | AccessFs::WriteFile | AccessFs::Truncate))?;
        enforce(rules)
    }
}

/// Leaves the calling thread only what is open already, for good. It keeps the daemon's user and memory, so this
/// contains the mistakes of a parser in safe Rust, but not a program that has been taken over.
pub(crate) fn restrict_thread() -> Result<(), Box<dyn Error + Send + Sync>> {
    enforce(Ruleset::default().handle_access(AccessFs::from_all(ABI::V5))?.create()?)?;
    restrict_calls(getpgrp().as_raw().cast_unsigned())
}

fn enforce(rules: RulesetCreated) -> Result<(), Box<dyn Error + Send + Sync>> {
    if rules.restrict_self()?.ruleset == RulesetStatus::NotEnforced {
        return Err("Landlock is not available; add landlock to the kernel parameter lsm=".into());
    }
    Ok(())
}

fn restrict_calls(group: u32) -> Result<(), Box<dyn Error + Send + Sync>> {
    let other_group = SeccompCondition::new(1, SeccompCmpArgLen::Dword, SeccompCmpOp::Ne, group.into())?;
    // A socket pair could send datagrams to the sockets of the host's services.
    let has_address = SeccompCondition::new(4, SeccompCmpArgLen::Qword, SeccompCmpOp::Ne, 0)?;
    let conditional = [
        (libc::SYS_setpgid, vec![SeccompRule::new(vec![other_group])?]),
        (libc::SYS_sendto, vec![SeccompRule::new(vec![has_address])?]),
    ];
    let rules: BTreeMap<_, _> = (DENIED_CALLS.into_iter().map(|call| (call, Vec::new())))
        .chain(conditional)
        .flat_map(|(call, rules)| [(call | X32_BIT, Vec::new()), (call, rules)])
        .collect();
    let denial = SeccompAction::Errno(libc::EPERM.cast_unsigned());
    let filter = SeccompFilter::new(rules, SeccompAction::Allow, denial, std::env::consts::ARCH.try_into()?)?;
    Ok(seccompiler::apply_filter(&BpfProgram::try_from(filter)?)?)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::net::TcpListener;

    use super::*;

    /// Runs a script, and returns its output file or its error message.
    fn run(script: &str) -> Result<String, String> {
        let dir = tempfile::tempdir().unwrap();
        let [input, output] = ["input", "output"].map(|name| {
            fs::write(dir.path().join(name), name).unwrap();
            File::open(dir.path().join(name)).unwrap()
        });
        let cpu_time = Duration::from_secs(30);
        let sandbox = Sandbox { user: "no-such-user", input: &input, output: &output, max_output_bytes: 100, cpu_time };
        let (status, message) = sandbox.start(&["bash", "-c", script]).unwrap().wait(cpu_time).unwrap().unwrap();
        if status.success() { Ok(io::read_to_string(output).unwrap()) } else { Err(message) }
    }

    #[test]
    fn program_runs_unprivileged_on_its_two_files() {
        assert_eq!(run(&format!("cat {INPUT} > {OUTPUT}")).unwrap(), "input");
        assert_ne!(run(&format!("id -u > {OUTPUT}")).unwrap(), "0\n");
        assert_eq!(run(&format!("ulimit -Hv > {OUTPUT}")).unwrap(), "1048576\n");
    }

    #[test]
    fn restricted_thread_opens_no_file_or_socket() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                restrict_thread().unwrap();
                assert!(File::open(file.path()).is_err() && fs::remove_file(file.path()).is_err());
                assert!(TcpListener::bind("127.0.0.1:0").is_err());
                file.as_file().set_len(1).unwrap();
            });
        });
        assert_eq!(fs::read(file.path()).unwrap(), [0]);
    }

    #[test]
    fn other_files_and_the_network_are_denied() {
        let public = tempfile::NamedTempFile::new().unwrap();
        public.as_file().set_permissions(Permissions::from_mode(0o666)).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        for (script, expected) in [
            (format!("cat {}", public.path().display()), "Permission denied"),
            (format!("echo > {}", public.path().display()), "Permission denied"),
            (format!("echo > {INPUT}"), "Permission denied"),
            (format!("echo > /dev/tcp/127.0.0.1/{}", listener.local_addr().unwrap().port()), "not permitted"),
            ("setsid true".to_owned(), "not permitted"),
            (format!("trap '' XFSZ; seq 1000 > {OUTPUT}"), "File too large"),
        ] {
            let message = run(&script).unwrap_err();
            assert!(message.contains(expected), "{script}: {message}");
        }
    }
}
