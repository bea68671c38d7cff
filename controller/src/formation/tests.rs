//! Clusters that are created and joined in temporary directories.

use std::os::unix::fs::PermissionsExt;

use berth_pki::{Authority, Bundle, Credentials, Role, SealingKey, read_private};
use clap::Parser;
use tempfile::TempDir;

use super::*;
use crate::config::Config;

#[derive(Parser)]
enum Program {
    Init(Init),
    Join(Join),
}

fn run(arguments: &[&str], place: &Path) -> anyhow::Result<String> {
    let root = place.join("etc").display().to_string();
    let data = place.join("data").display().to_string();
    let all = ["berth-controller"].iter().chain(arguments).copied();
    match Program::try_parse_from(all.chain(["--root", &root, "--data-dir", &data]))? {
        Program::Init(init) => init.run(),
        Program::Join(join) => join.run(),
    }
}

fn temp_dir() -> TempDir {
    tempfile::tempdir().unwrap()
}

const INIT_THREE_MEMBERS: [&str; 9] = [
    "init",
    "--name",
    "c1",
    "--address",
    "10.0.0.1",
    "--member",
    "c2=10.0.0.2,rack-2",
    "--member",
    "c3=c3.example.net",
];

#[test]
fn directory_shared_with_other_keys_keeps_its_owner() {
    let place = temp_dir();
    run(&INIT_THREE_MEMBERS, place.path()).unwrap();
    let mut config = Config::load(&place.path().join("etc/controller.toml")).unwrap();
    config.tls.key = "/etc/ssl/private/berth.pem".into();
    let owned = unit::owned_paths(&config);
    assert!(owned.contains(&config.tls.key) && owned.contains(&config.data_dir), "{owned:?}");
    assert!(!owned.contains(&PathBuf::from("/etc/ssl/private")), "{owned:?}");
}

#[test]
fn init_and_join_form_cluster_of_three() {
    let (first, second) = (temp_dir(), temp_dir());
    run(&INIT_THREE_MEMBERS, first.path()).unwrap();
    let etc = first.path().join("etc");
    let bundle = etc.join("bundles/c2.bundle");
    assert!(!etc.join("bundles/c1.bundle").exists(), "init configures this machine without a bundle");
    let output = run(&["join", bundle.to_str().unwrap()], second.path()).unwrap();
    assert!(output.contains("controller \"c2\" (id 2)"), "{output}");

    let first_config = Config::load(&etc.join("controller.toml")).unwrap();
    let two = Config::load(&second.path().join("etc/controller.toml")).unwrap();
    assert_eq!((first_config.id(), two.id()), (1, 2));
    assert_eq!(first_config.bootstrap_members(), two.bootstrap_members());
    assert_eq!(first_config.cluster(), two.cluster());
    assert_eq!(two.metrics_listen.as_deref(), Some("10.0.0.2:7442"));
    assert_eq!(two.bootstrap_members()[2].raft_addr, "c3.example.net:7441");
    assert_eq!(read_private(&first_config.sealing_key).unwrap(), read_private(&two.sealing_key).unwrap());
    for config in [&first_config, &two] {
        let tls = &config.tls;
        let credentials = Credentials::load_files(&tls.ca, &tls.cert, &tls.key).unwrap();
        assert_eq!(credentials.identity().name(), config.name.as_str());
        assert_eq!(std::fs::metadata(&tls.key).unwrap().permissions().mode() & 0o777, 0o600);
    }
    let operator = Credentials::load(&etc.join("operator")).unwrap();
    assert_eq!(operator.identity().role(), Role::Operator);
    assert_eq!(Credentials::load(&etc.join("scraper")).unwrap().identity().role(), Role::Scraper);
    let text = std::fs::read_to_string(etc.join("operator/config.yaml")).unwrap();
    assert!(text.contains("[\"10.0.0.1:7440\", \"10.0.0.2:7440\", \"c3.example.net:7440\"]"), "{text}");
    assert_eq!(Authority::load(&etc.join("authority")).unwrap().cluster(), first_config.cluster().to_string());
}

#[test]
fn existing_keys_are_never_overwritten() {
    let (first, second) = (temp_dir(), temp_dir());
    run(&INIT_THREE_MEMBERS, first.path()).unwrap();
    let key = read_private(&first.path().join("etc/authority/ca-key.pem")).unwrap();
    let refused = run(&INIT_THREE_MEMBERS, first.path()).unwrap_err().to_string();
    assert!(refused.contains("never overwritten"), "{refused}");
    assert_eq!(read_private(&first.path().join("etc/authority/ca-key.pem")).unwrap(), key);

    let bundle = |name: &str| first.path().join(format!("etc/bundles/{name}.bundle")).display().to_string();
    run(&["join", &bundle("c2")], second.path()).unwrap();
    // An interrupted command can be repeated: the second time changes nothing.
    run(&["join", &bundle("c2")], second.path()).unwrap();
    let refused = run(&["join", &bundle("c3")], second.path()).unwrap_err().to_string();
    assert!(refused.contains("tls/key.pem already exists"), "{refused}");
}

#[test]
fn join_rejects_nonempty_data_directory() {
    let (first, second) = (temp_dir(), temp_dir());
    run(&INIT_THREE_MEMBERS, first.path()).unwrap();
    std::fs::create_dir_all(second.path().join("data/gen-1")).unwrap();
    let bundle = first.path().join("etc/bundles/c2.bundle").display().to_string();
    let refused = run(&["join", &bundle], second.path()).unwrap_err().to_string();
    assert!(refused.contains("is not empty"), "{refused}");
    assert!(!second.path().join("etc/tls/key.pem").exists(), "nothing was written");
}

#[test]
fn bundle_without_sealing_key_needs_key_file() {
    let (first, second) = (temp_dir(), temp_dir());
    run(&INIT_THREE_MEMBERS, first.path()).unwrap();
    let path = first.path().join("etc/bundles/c2.bundle");
    let mut bundle = Bundle::load(&path).unwrap();
    bundle.sealing_key = None;
    bundle.save(&path).unwrap();
    let path = path.display().to_string();
    let refused = run(&["join", &path], second.path()).unwrap_err().to_string();
    assert!(refused.contains("--sealing-key"), "{refused}");
    let key = first.path().join("etc/sealing.key").display().to_string();
    run(&["join", &path, "--sealing-key", &key], second.path()).unwrap();

    let other = first.path().join("other.key");
    SealingKey::generate().unwrap().save(&other).unwrap();
    let refused = run(&["join", &path, "--sealing-key", other.to_str().unwrap()], second.path()).unwrap_err();
    assert!(refused.to_string().contains("sealing.key already exists with other content"), "{refused}");
}

#[test]
fn init_with_out_only_writes_bundles() {
    let dir = temp_dir();
    let out = dir.path().join("new").display().to_string();
    run(&[&INIT_THREE_MEMBERS[..], &["--out", &out]].concat(), dir.path()).unwrap();
    assert!(!dir.path().join("etc").exists());
    for name in ["c1", "c2", "c3"] {
        let bundle = Bundle::load(&dir.path().join(format!("new/bundles/{name}.bundle"))).unwrap();
        assert_eq!((bundle.member.name.as_str(), bundle.initial_members.len()), (name, 3));
    }
}

#[test]
fn invalid_init_writes_nothing() {
    let dir = temp_dir();
    let refused = |arguments: &[&str]| {
        let refused = run(&[&["init", "--name", "c1"], arguments].concat(), dir.path()).unwrap_err().to_string();
        assert!(!dir.path().join("etc").exists());
        refused
    };
    assert!(refused(&["--address", "10.0.0.1", "--member", "c2=10.0.0.2"]).contains("1, 3 or 5"));
    assert!(refused(&["--address", "10.0.0.1", "--member", "c1=10.0.0.2"]).contains("two members"));
    assert!(refused(&["--address", "10.0.0.1:7440"]).contains("without a port"));
    assert!(refused(&["--address", "10.0.0.1", "--member", "c2"]).contains("NAME=ADDRESS"));
    assert!(refused(&["--address", "10.0.0.1", "--domain", "Rack 1"]).contains("failure domain"));
}
