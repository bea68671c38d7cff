//! Installs from the offline bundle on a minimal Debian without a network, with the commands of the manual.

use std::fs;

use berth_integration::documented_commands;

use crate::{built, command, output};

fn install_on(release: &str) {
    let root = tempfile::tempdir_in("/var/tmp").unwrap();
    output(command("mmdebstrap", "--quiet --variant=apt --include=openssl").arg(release).arg(root.path()));
    let home = root.path().join("root");
    fs::copy(built("berth-1.0.bundle"), home.join("berth-VERSION.bundle")).unwrap();
    fs::copy(built("berth.pub"), root.path().join("etc/berth.pub")).unwrap();
    let offline = |script: &str| {
        let mut shell = command("unshare", "--net --pid --fork --mount-proc --wd /root --root");
        shell.arg(root.path()).args(["bash", "-ec", script]).env("DEBIAN_FRONTEND", "noninteractive");
        shell
    };
    let [unpack, verify, install] = &documented_commands("install.md", "Without a network")[..] else {
        panic!("three commands")
    };
    // No service starts, and dpkg does not wait for the disk.
    output(&mut offline(
        "printf '#!/bin/sh\\nexit 101\\n' > /usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d
         echo force-unsafe-io > /etc/dpkg/dpkg.cfg.d/fast",
    ));
    for step in [unpack, verify, install] {
        output(&mut offline(step));
    }
    output(&mut offline(
        "for program in berth berth-controller berth-hostd libvirtd qemu-system-x86_64 swtpm; do $program --version; done
         test -e /etc/systemd/system/multi-user.target.wants/berth-keeper.service
         qemu-img check tiny.qcow2; tar -tf docs.tar docs/operations/install.md",
    ));
    for change in ["echo >> docs.tar", "sha256sum docs.tar > SHA256SUMS"] {
        output(&mut offline(change));
        assert!(!offline(verify).output().unwrap().status.success(), "{change} was not noticed");
    }
}

#[test]
fn bundle_installs_on_debian_12() {
    install_on("bookworm");
}

#[test]
fn bundle_installs_on_debian_13() {
    install_on("trixie");
}
