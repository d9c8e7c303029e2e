//! Compiles the protos of the examples. With protox, this needs no `protoc`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let protos = protox::compile(["counter.proto", "greeter.proto"], ["proto"])?;
    Ok(tonic_prost_build::configure().compile_fds(protos)?)
}
