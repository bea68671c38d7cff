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
    "session",
    "secret",
    "history",
    "backup",
    "usage",
    "system",
    "appliance",
    "update",
    "job",
    "pool",
    "snapshot",
    "host_storage",
    "ceph",
    "host_ceph",
    "host_group",
    "host_control",
    "outage",
    "manifest",
    "migration",
    "drain",
    "guest_cluster",
    "browse",
    "problem",
    "settings",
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
    let file = out.join("berth.v1.rs");
    let code = fs::read_to_string(&file).expect("the code was just generated");
    fs::write(file, with_shared_unary_calls(&without_async_trait(&code))).expect("OUT_DIR is writable");

    // It is no part of Berth's API, so reflection does not list it.
    println!("cargo:rerun-if-changed=foreign");
    let autoscaler = protox::compile(["foreign/autoscaler.proto"], ["foreign"]).expect("the .proto file compiles");
    let builder = tonic_prost_build::configure().btree_map(".").out_dir(&out);
    builder.compile_fds(autoscaler).expect("code can be generated from the descriptors");
    let file = out.join("clusterautoscaler.cloudprovider.v1.externalgrpc.rs");
    let code = fs::read_to_string(&file).expect("the code was just generated");
    fs::write(file, with_shared_unary_calls(&without_async_trait(&code))).expect("OUT_DIR is writable");
}

/// Makes the methods of the servers' traits return `impl Future`, so that they are implemented with plain `async fn`.
///
/// `#[async_trait]` gives each method bounds on lifetimes. Under these the compiler remembers no proof that a type is `Send`, and
/// repeats it for the whole state of the cluster in each handler, which doubles the time to build the controller.
fn without_async_trait(code: &str) -> String {
    let code = code.replace("#[async_trait]", "");
    // The methods of clients start with `pub`.
    let mut parts = code.split("  async fn ");
    let start = parts.next().unwrap_or_default().to_owned();
    parts.fold(start, |code, method| {
        let (head, rest) = method.split_once(" -> ").expect("a method returns a result");
        let (result, rest) = rest.split_once(';').expect("a method of a server has no body");
        format!("{code}  fn {head} -> impl Future<Output = {result}> + Send;{rest}")
    })
}

/// Makes the unary methods of clients and servers use `crate::unary`.
fn with_shared_unary_calls(code: &str) -> String {
    let with_clients = replace_calls(
        code,
        "self.inner.unary(req, path, codec).await",
        "crate::unary::decode_response(self.inner.unary(req.map(crate::unary::AnyMessage::new), path, codec).await?)",
    );
    replace_calls(&with_clients, "grpc.unary(method, req)", "grpc.unary(crate::unary::AnyMethod::new(method), req)")
}

/// Replaces each call, and the codec that is created before it.
fn replace_calls(code: &str, call: &str, replacement: &str) -> String {
    let (methods, rest) = code.rsplit_once(call).expect("tonic generates unary calls in this form");
    let mut changed = String::new();
    for method in methods.split(call) {
        let (before, after) = method.rsplit_once("tonic_prost::ProstCodec::default()").expect("each call has a codec");
        changed.extend([before, "crate::unary::AnyCodec", after, replacement]);
    }
    changed + rest
}
