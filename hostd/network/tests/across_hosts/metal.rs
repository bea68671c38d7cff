//! Runs the other tests on Debian's kernel in the image `metal`, with and without the module `br_netfilter`.

use std::fs;
use std::process::Command;

/// Debian's kernel loads the other modules when they are needed.
const RUN: &str = "#!/bin/sh -e
/given/test --include-ignored --skip metal::
modprobe br_netfilter
/given/test --include-ignored --skip metal::
";

const BOOT: &str = "chmod +x given/run
    image=$(\"$0\"/../../x image metal --json | sed 's/.*\"path\":\"\\([^\"]*\\)\".*/\\1/')
    timeout 3000 qemu-system-x86_64 -nodefaults -display none -no-reboot -accel tcg -cpu max,la57=off -machine q35 -smp 2 -m 2G \
        -drive if=none,id=root,snapshot=on,file=$image -device virtio-blk-pci,drive=root \
        -virtfs local,path=given,mount_tag=given,security_model=none,readonly=on -serial file:console -serial stdio |
        tee -a /dev/stderr | grep -c 'run ended with 0'";

#[test]
#[ignore = "takes minutes"]
fn all_tests_pass_on_debians_kernel() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let given = dir.path().join("given");
    fs::create_dir(&given).unwrap();
    fs::copy(std::env::current_exe().unwrap(), given.join("test")).unwrap();
    fs::write(given.join("run"), RUN).unwrap();
    let mut shell = Command::new("sh");
    assert!(shell.args(["-c", BOOT, env!("CARGO_MANIFEST_DIR")]).current_dir(&dir).status().unwrap().success());
}
