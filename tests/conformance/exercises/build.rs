//! Compiles the protos of the exercises.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let folder = "../../../crates/lab/judge/programs";
    println!("cargo::rerun-if-changed={folder}");
    let protos = protox::compile(["caller/prices.proto", "raft/raft.proto"], [folder])?;
    Ok(tonic_prost_build::configure().compile_fds(protos)?)
}
