//! Compiles the echo's proto, and the parts of UmaDB's that are used here.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    // The same codec as in Quorate's stubs, so that the client does the same work for all.
    let stubs = tonic_prost_build::configure().codec_path("quorate_proto::Codec");
    stubs.bytes(".").compile_fds(protox::compile(["echo.proto", "umadb.proto"], ["proto"])?)?;
    Ok(())
}
