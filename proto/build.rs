//! Compiles the .proto files without protoc, and writes their descriptors for gRPC reflection.

use std::path::{Path, PathBuf};
use std::{env, fs};

use prost::Message;

const PROTO_FILES: &[&str] = &[
    "common",
    "guest",
    "mobility",
    "keeper",
    "failover",
    "rules",
    "network",
    "network_object",
    "directory",
    "volume",
    "vm",
    "image",
    "instancetype",
    "host",
    "placement",
    "dry_run",
    "cluster",
    "access",
    "peer",
    "agent",
    "project",
    "account",
    "credential",
    "secret",
    "history",
    "backup",
    "usage",
    "system",
    "job",
    "pool",
    "snapshot",
    "host_storage",
    "migration",
    "drain",
];

fn main() {
    println!("cargo:rerun-if-changed=proto");
    let root = Path::new("proto");
    let files = PROTO_FILES.iter().map(|name| root.join("berth/v1").join(format!("{name}.proto")));
    let descriptors = protox::compile(files, [root]).expect("the .proto files compile");
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec()).expect("OUT_DIR is writable");
    tonic_prost_build::configure()
        // Ordered maps, so that the same message always has the same bytes.
        .btree_map(".")
        // All hosts of a network get the same bytes.
        .bytes(".berth.v1.DirectoryUpdate.change")
        .extern_path(".berth.v1.ListVmsResponse", "crate::page::ListVmsResponse")
        .out_dir(&out)
        .compile_fds(descriptors)
        .expect("code can be generated from the descriptors");
}
