//! The phases of `./x soak install`, `server`, `ceph` and `appliance`. Later phases use the files of earlier ones in `target/soak`.

use super::{Phase, Program};
use crate::{checkout, released};

/// The packages contain the programs that cargo has installed from the last commit, so one run tests both ways.
pub(super) fn package_phases() -> Vec<Phase> {
    let root = checkout::root();
    // No directory for the build is kept: cargo would take the files of an earlier commit in it for current.
    let install = "install --locked --force --root target/soak/install \
                   berth-cli berth-controller berth-hostd --git";
    let package = "package --programs target/soak/install/bin --out target/soak/install/packages";
    let tests = |name, test| {
        Phase::integration_tests(name, &format!("binary(install) and test({test})"))
            .with("BERTH_PACKAGES", root.join("target/soak/install/packages").display())
    };
    vec![
        Phase::new("cargo install", Program::Cargo, install).arg(format!("file://{}", root.display())).building_files(),
        Phase::new("packages", Program::Ours("xtask"), package).building_files(),
        tests("lintian", "lintian"),
        tests("Debian 12", "debian_12"),
        tests("Debian 13", "debian_13"),
    ]
}

/// The packages contain optimised programs, because those of the dev profile leave little CPU time to the guests.
pub(super) fn server_phases() -> Vec<Phase> {
    const PACKAGES: &str = "target/soak/server";
    let tests = |name: &str, test: &str| {
        Phase::integration_tests(name, &format!("test({test})"))
            .with("BERTH_PACKAGES", checkout::root().join(PACKAGES).display())
            .with("BERTH_SERVER_SECONDS", 3600)
    };
    let package = format!("package --uncompressed --out {PACKAGES}");
    vec![
        Phase::new("packages", Program::Ours("xtask"), &package).building_files(),
        tests("tutorial", "tutorial_leads_to"),
        tests("Debian 13", "every_feature_works_on_server_13"),
        tests("SR-IOV", "guest_sends_through_a_virtual_function"),
        tests("the LAN of the host", "guests_join_the_lan_of_their_host"),
        tests("a pool in Ceph", "pool_in_ceph_works_under_systemd"),
        tests("Debian 12", "every_feature_works_on_server_12"),
        tests("templates on Debian 13", "templates_keep_their_word_on_server_13"),
        tests("templates on Debian 12", "templates_keep_their_word_on_server_12"),
        tests("migration", "guests_migrate_between_two_servers"),
        tests("failover", "hung_server_is_reset"),
        tests("shared LVM", "two_servers_share_a_lun").with("BERTH_SERVER_SECONDS", 5400),
        tests("quick restores", "backups_are_read_under_systemd"),
        tests("outages", "two_servers_outlast_outages").with("BERTH_SERVER_SECONDS", 7200),
    ]
}

pub(super) fn ceph_phases() -> Vec<Phase> {
    const PACKAGES: &str = "target/soak/ceph";
    vec![
        Phase::new("packages", Program::Ours("xtask"), &format!("package --uncompressed --out {PACKAGES}"))
            .building_files(),
        Phase::integration_tests("three servers", "test(vm_on_ceph_survives_its_server)")
            .with("BERTH_PACKAGES", checkout::root().join(PACKAGES).display())
            .with("BERTH_SERVER_SECONDS", 7200),
    ]
}

/// The images contain optimised programs: under emulation, others are too slow for the timeouts of Raft.
pub(super) fn appliance_phases() -> Vec<Phase> {
    const OPTIONS: &str = "--out target/soak/appliance --update-key target/soak/appliance/key --system-version";
    let build = |version: &str, command: &str| {
        Phase::new(format!("version {version}"), Program::Ours("xtask"), &format!("{command} {OPTIONS} {version}"))
    };
    let tests = |name, module| Phase::integration_tests(name, &format!("binary(appliance) and test(/^{module}::/)"));
    // Without a cache, the first phase fails and says why.
    let first_with_image = released::RELEASES.iter().find(|release| release.version == "0.2");
    let released = first_with_image.and_then(|release| release.built_dir().ok()).unwrap_or_default();
    let (root, source) = (checkout::root(), released.with_file_name("source"));
    let in_release = |name: &str, verb: &str, arguments: &str| {
        let phase = Phase::new(name, Program::Cargo, &format!("{verb} --manifest-path"))
            .arg(source.join("Cargo.toml").display().to_string());
        let phase = phase.with("CARGO_TARGET_DIR", root.join("target/soak/released").display());
        // The packages take their date from a commit, and the source of a release has none.
        arguments
            .split_whitespace()
            .map(str::to_owned)
            .fold(phase.with("GIT_DIR", root.join(".git").display()), Phase::arg)
    };
    let image = format!("-- image appliance --programs target/soak/released/release {OPTIONS} 0.2");
    let builds = [
        Phase::new("source of release 0.2", Program::Ours("xtask"), "released 0.2"),
        in_release(
            "its programs",
            "build --release",
            "-p berth-cli -p berth-controller -p berth-hostd -p berth-appliance",
        ),
        in_release("its image", "run -p xtask", &image),
        build("1.0", "bundle"),
        build("1.1", "image appliance"),
        build("1.2", "image appliance --add tests/integration/tests/appliance/broken"),
    ];
    let tests = [
        tests("network boot and bad answers", "netboot"),
        tests("three machines", "cluster"),
        tests("changes of the network", "networks"),
        tests("mirrored system", "mirror"),
        tests("power cuts and updates", "updates"),
        with_slow_clocks(tests("rollouts from release 0.2 on", "rollout")).with("BERTH_RELEASED", released.display()),
        with_slow_clocks(tests("Ceph", "ceph")),
        tests("offline bundle", "bundle"),
    ];
    builds.into_iter().map(Phase::building_files).chain(tests).collect()
}

/// With two CPUs, three machines and a guest miss their timeouts unless all clocks run at a fifth of the real speed.
fn with_slow_clocks(tests: Phase) -> Phase {
    tests
        .arg("--config=target.'cfg(unix)'.runner=['faketime','-m','-f','+0 x0.2']".to_owned())
        .with("NO_FAKE_STAT", 1)
        .with("GLIBC_TUNABLES", "glibc.malloc.hugetlb=1")
}
