//! Compiles the part of etcd's API that is used, and the echo.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let files = ["etcdserverpb.proto", "v3lockpb.proto", "echo.proto"];
    tonic_prost_build::configure().bytes(".").compile_fds(protox::compile(files, ["proto"])?)?;
    Ok(())
}
