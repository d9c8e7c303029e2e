//! Compiles the part of etcd's API that is used, and the echo.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let files = ["etcdserverpb.proto", "v3lockpb.proto", "echo.proto"];
    // The same codec as in Quorate's stubs, so that the client does the same work for all.
    let stubs = tonic_prost_build::configure().codec_path("quorate_proto::Codec");
    stubs.bytes(".").compile_fds(protox::compile(files, ["proto"])?)?;
    Ok(())
}
