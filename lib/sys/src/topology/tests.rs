use std::fmt::Write as _;
use std::fs;

use tempfile::TempDir;

use super::*;

/// Creates the files of a fixture from lines of the form `path: content`.
fn machine(text: &str) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (path, content) = line.split_once(": ").unwrap();
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, format!("{content}\n")).unwrap();
    }
    root
}

/// Describes each core on one line: `core 0: threads 0,8 socket 0 node 0`.
fn describe_cores(topology: &Topology) -> String {
    let mut text = String::new();
    for core in topology.cores() {
        let threads: ThreadSet = topology.threads_of_core(core).collect();
        let one = topology.thread(threads.iter().next().unwrap()).unwrap();
        writeln!(text, "core {core}: threads {threads} socket {} node {}", one.socket, one.node).unwrap();
    }
    text
}

#[test]
fn small_vm_has_two_single_thread_cores() {
    let root = machine(include_str!("../../fixtures/two-cpu-vm.tree"));
    let topology = read(root.path()).unwrap();
    assert_eq!(describe_cores(&topology), "core 0: threads 0 socket 0 node 0\ncore 1: threads 1 socket 0 node 0\n");
}

#[test]
fn equal_core_ids_on_two_sockets_are_distinct() {
    let root = machine(include_str!("../../fixtures/two-socket-smt.tree"));
    let topology = read(root.path()).unwrap();
    assert_eq!(
        describe_cores(&topology),
        "core 0: threads 0,8 socket 0 node 0\n\
         core 1: threads 1,9 socket 0 node 0\n\
         core 2: threads 2,10 socket 0 node 0\n\
         core 3: threads 3,11 socket 0 node 0\n\
         core 4: threads 4,12 socket 1 node 1\n\
         core 5: threads 5,13 socket 1 node 1\n\
         core 6: threads 6,14 socket 1 node 1\n\
         core 7: threads 7,15 socket 1 node 1\n"
    );
    assert_eq!(topology.host_reserved_threads(2).to_string(), "0-1,8-9");
    assert!(topology.threads.is_sorted_by_key(|thread| thread.id));
}

#[test]
fn offline_thread_is_omitted_and_its_sibling_kept() {
    let root = machine(include_str!("../../fixtures/many-nodes-one-offline.tree"));
    let topology = read(root.path()).unwrap();
    assert_eq!(
        describe_cores(&topology),
        "core 0: threads 0,8 socket 0 node 0\n\
         core 1: threads 1,9 socket 0 node 0\n\
         core 2: threads 2 socket 0 node 1\n\
         core 3: threads 3,11 socket 0 node 1\n\
         core 4: threads 4,12 socket 0 node 2\n\
         core 5: threads 5,13 socket 0 node 2\n\
         core 6: threads 6,14 socket 0 node 3\n\
         core 7: threads 7,15 socket 0 node 3\n"
    );
}

#[test]
fn machine_without_numa_is_all_node_0() {
    let root = machine(include_str!("../../fixtures/laptop-no-numa.tree"));
    let topology = read(root.path()).unwrap();
    assert_eq!(describe_cores(&topology), "core 0: threads 0-1 socket 0 node 0\ncore 1: threads 2-3 socket 0 node 0\n");
}

#[test]
fn local_topology_has_all_online_threads() {
    let topology = read(Path::new("/")).unwrap();
    let online = fs::read_to_string("/sys/devices/system/cpu/online").unwrap();
    assert_eq!(topology.threads.iter().map(|thread| thread.id).collect::<ThreadSet>(), online.parse().unwrap());
}

#[test]
fn slice_keeps_ids_and_rejects_offline_threads() {
    let root = machine(include_str!("../../fixtures/many-nodes-one-offline.tree"));
    let whole = read(root.path()).unwrap();
    let slice = restrict(&whole, &"4-5,12".parse().unwrap()).unwrap();
    assert_eq!(describe_cores(&slice), "core 4: threads 4,12 socket 0 node 2\ncore 5: threads 5 socket 0 node 2\n");
    let refused = restrict(&whole, &"9-10".parse().unwrap()).unwrap_err();
    assert!(matches!(refused, Error::ThreadNotOnline(ThreadId(10))), "{refused}");
}

#[test]
fn errors_name_the_file() {
    let root = machine(include_str!("../../fixtures/two-cpu-vm.tree"));
    let package = root.path().join("sys/devices/system/cpu/cpu1/topology/physical_package_id");
    fs::write(&package, "one\n").unwrap();
    let malformed = read(root.path()).unwrap_err().to_string();
    assert!(malformed.contains("cpu1/topology/physical_package_id") && malformed.contains("\"one\""), "{malformed}");
    fs::remove_file(&package).unwrap();
    let missing = read(root.path()).unwrap_err().to_string();
    assert!(missing.contains("cpu1/topology/physical_package_id"), "{missing}");
    fs::write(&package, "0\n").unwrap();
    fs::write(root.path().join("sys/devices/system/node/node0/cpulist"), "0\n").unwrap();
    let error = read(root.path()).unwrap_err().to_string();
    assert!(error.contains("CPU 1") && error.contains("sys/devices/system/node"), "{error}");
}

#[test]
fn threads_are_grouped_by_last_level_cache() {
    let root = machine(include_str!("../../fixtures/two-caches.tree"));
    let topology = read(root.path()).unwrap();
    let caches: Vec<_> = topology.threads.iter().map(|thread| thread.cache).collect();
    assert_eq!(caches, [0, 0, 1, 1, 0, 0, 1, 1]);
}

#[test]
fn missing_cache_data_groups_by_socket() {
    let root = machine(include_str!("../../fixtures/two-socket-smt.tree"));
    let topology = read(root.path()).unwrap();
    assert!(topology.threads.iter().all(|thread| thread.cache == thread.socket));
}
