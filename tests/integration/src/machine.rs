//! Finds the programs and images that tests need. If something is missing, the test fails and says how to get it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use berth_lab::Binaries;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GuestImage {
    /// Name of the recipe in `images/`.
    pub name: String,
    /// Path of the qcow2 file.
    pub path: PathBuf,
    /// SHA-256 of the file, as 64 hexadecimal digits.
    pub sha256: String,
    /// Size of the disk that the guest sees, in bytes.
    pub virtual_size: u64,
}

/// The directory in which cargo puts programs. For a test that was copied elsewhere, it is the directory of the copy.
///
/// # Panics
/// If the path of this program is unknown.
pub fn program_dir() -> PathBuf {
    let own = std::env::current_exe().expect("the path of this program is known");
    let dir = own.parent().expect("a program is in a directory");
    // Cargo puts a test into `build/PACKAGE/HASH/out` below the programs.
    let build_dir = dir.ancestors().nth(3).filter(|above| above.ends_with("build") && dir.ends_with("out"));
    build_dir.and_then(Path::parent).unwrap_or(dir).to_owned()
}

/// Path of a program of Berth.
///
/// # Panics
/// If it was not built.
pub fn program_path(name: &str) -> PathBuf {
    let path = program_dir().join(name);
    assert!(path.is_file(), "{} is missing: run the test with `./x test -- NAME`, which builds it", path.display());
    path
}

/// The daemons that a lab runs. Needs root, because a lab creates network namespaces.
pub(crate) fn binaries(hosts: u8) -> Binaries {
    assert!(
        nix::unistd::geteuid().is_root(),
        "these tests create network namespaces, mounts and virtual machines: run them as root"
    );
    program_path("berth-controller");
    if hosts > 0 {
        program_path("berth-hostd");
    }
    Binaries::in_dir(&program_dir())
}

/// The smallest Linux guest.
pub fn tiny_image() -> &'static GuestImage {
    static TINY: OnceLock<GuestImage> = OnceLock::new();
    TINY.get_or_init(|| image("tiny"))
}

/// Finds an image: `./x test` passes it in an environment variable, otherwise `./x image` finds or builds it.
///
/// # Panics
/// When it cannot be built, or the test is not listed as one that boots a guest.
pub fn image(name: &str) -> GuestImage {
    assert!(
        std::env::var("NEXTEST_TEST_GROUP").is_ok_and(|group| ["guests", "soak"].contains(&group.as_str()))
            || std::env::var("NEXTEST_PROFILE").map_or(true, |profile| profile == "soak"),
        "this test boots a guest: use the idle guest, or add the test to the group `guests` in .config/nextest.toml"
    );
    let variable = format!("BERTH_IMAGE_{}", name.to_uppercase().replace('-', "_"));
    let output = std::env::var(&variable).unwrap_or_else(|_| build_image(name));
    serde_json::from_str(output.trim())
        .unwrap_or_else(|error| panic!("{variable} is not the output of `./x image {name} --json`: {error}\n{output}"))
}

fn build_image(name: &str) -> String {
    run_x_command(&["image", name, "--json"])
}

/// The files of the identity provider: `./x test` passes their directory in an environment variable, otherwise `./x
/// provider` finds or unpacks them.
///
/// # Panics
/// When they cannot be downloaded.
pub(crate) fn identity_provider_dir() -> PathBuf {
    let output = std::env::var("BERTH_PROVIDER").unwrap_or_else(|_| run_x_command(&["provider"]));
    PathBuf::from(output.trim())
}

/// The kubectl to test with: `./x test` passes it in an environment variable, otherwise `./x kubectl` finds or unpacks it.
///
/// # Panics
/// When it cannot be downloaded.
pub fn kubectl_path() -> PathBuf {
    let output = std::env::var("BERTH_KUBECTL").unwrap_or_else(|_| run_x_command(&["kubectl"]));
    PathBuf::from(output.trim())
}

/// The directory with the programs of a release: `./x test` and `./x soak release` pass it in an environment variable,
/// otherwise `./x released` finds or builds those of the last release.
///
/// # Panics
/// When they cannot be built.
pub fn released_program_dir() -> PathBuf {
    let output = std::env::var("BERTH_RELEASED").unwrap_or_else(|_| run_x_command(&["released"]));
    PathBuf::from(output.trim())
}

/// The root of the checkout.
pub fn checkout() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The Debian packages: `./x test` and `./x soak install` build them, and pass their directory in an environment variable.
///
/// # Panics
/// When they cannot be built.
pub fn packages() -> Vec<PathBuf> {
    let dir = std::env::var("BERTH_PACKAGES").unwrap_or_else(|_| {
        let (programs, out) =
            (program_dir().display().to_string(), program_dir().join("packages").display().to_string());
        run_x_command(&["package", "--uncompressed", "--programs", &programs, "--out", &out]);
        out
    });
    let files = std::fs::read_dir(dir).expect("the packages were built").flatten().map(|entry| entry.path());
    files.filter(|path| path.extension().is_some_and(|extension| extension == "deb")).collect()
}

/// The library that changes the clock of one process.
///
/// # Panics
/// When it is not installed.
pub fn faketime_library() -> PathBuf {
    let below = std::fs::read_dir("/usr/lib").into_iter().flatten().flatten();
    let mut found = below.map(|entry| entry.path().join("faketime/libfaketimeMT.so.1")).filter(|path| path.is_file());
    found.next().expect("libfaketime is installed; `./x setup` installs it")
}

/// Runs `./x` and returns its output.
fn run_x_command(arguments: &[&str]) -> String {
    let root = checkout();
    let mut command = Command::new(root.join("x"));
    // Build scripts of dependencies read the variables of this test's package, so cargo would build them again.
    let is_of_package = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_of_package)) {
        command.env_remove(name);
    }
    let output = command.args(arguments).current_dir(&root).output();
    let output = output.unwrap_or_else(|error| panic!("cannot run ./x: {error}"));
    assert!(
        output.status.success(),
        "`./x {}` failed; run it manually to see why:\n{}",
        arguments.join(" "),
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}
