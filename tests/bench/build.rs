//! Compiles the .proto files with protox, so that `protoc` is not needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    println!("cargo::rerun-if-changed=../../raft/proto");
    let descriptors =
        protox::compile(["rpc.proto", "counters.proto", "berth/raft/v1/raft.proto"], ["proto", "../../raft/proto"])?;
    tonic_prost_build::configure().bytes(".").compile_fds(descriptors)?;
    Ok(())
}
