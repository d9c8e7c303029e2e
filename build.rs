//! Sets the version that the program prints. With the feature `protos`, which tests and examples have, it
//! also compiles the protos of examples.
//!
//! Only a release names its commit, by `QUORATE_COMMIT`, so a new commit recompiles nothing.

use std::{env, error::Error};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-env-changed=QUORATE_COMMIT");
    let mut version = env!("CARGO_PKG_VERSION").to_owned();
    if let Ok(commit) = env::var("QUORATE_COMMIT") {
        version += &format!(" (commit {commit})");
    }
    println!("cargo::rustc-env=QUORATE_VERSION={version}");
    #[cfg(feature = "protos")]
    compile_protos()?;
    Ok(())
}

#[cfg(feature = "protos")]
fn compile_protos() -> Result<(), Box<dyn Error>> {
    let protos = ["examples/counter/counter.proto", "examples/greeter/greeter.proto"];
    for path in protos {
        println!("cargo::rerun-if-changed={path}");
    }
    Ok(tonic_prost_build::configure().compile_fds(protox::compile(protos, ["examples"])?)?)
}
