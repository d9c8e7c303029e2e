//! Generates the gRPC code. With protox, this needs no `protoc`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=service.proto");
    let protos = protox::compile(["service.proto"], ["."])?;
    Ok(tonic_prost_build::configure().compile_fds(protos)?)
}
