//! Determines the commit that is built, compiles the proto of an example, and orders the program's
//! functions.

use std::{
    env, fs,
    path::{self, Path},
    process::Command,
};

/// The service of an example.
const GREETER: &str = "examples/greeter/greeter.proto";

/// Changes with each commit, so that the version always names the built commit.
const GIT_LOG: &str = ".git/logs/HEAD";

/// Places the functions that a node runs next to each other (docs/memory.md).
const LINK_ORDER: &str = "bin/link_order.ld";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed={GREETER}");
    if Path::new(GIT_LOG).exists() {
        println!("cargo:rerun-if-changed={GIT_LOG}");
    }
    let greeter = Path::new(GREETER);
    let folder = greeter.parent().ok_or("a file is in a folder")?;
    tonic_prost_build::configure().compile_fds(protox::compile([greeter], [folder])?)?;

    let version = env!("CARGO_PKG_VERSION");
    let version = commit()
        .map_or_else(|| version.to_owned(), |commit| format!("{version} (commit {commit})"));
    println!("cargo:rustc-env=QUORATE_VERSION={version}");

    if env::var("PROFILE")? == "release" && env::var("CARGO_CFG_TARGET_OS")? == "linux" {
        println!("cargo:rerun-if-changed={LINK_ORDER}");
        let argument = format!("-T{}", path::absolute(LINK_ORDER)?.display());
        if links_with(&argument)? {
            println!("cargo:rustc-link-arg-bins={argument}");
        }
    }
    Ok(())
}

/// Whether the linker accepts an argument. Some, such as mold, do not read linker scripts.
fn links_with(argument: &str) -> Result<bool, Box<dyn std::error::Error>> {
    let folder = env::var("OUT_DIR")?;
    let source = Path::new(&folder).join("probe.rs");
    fs::write(&source, "fn main() {}")?;
    let linked = Command::new(env::var("RUSTC")?)
        .arg(source)
        .args(["--out-dir", &folder, "--target", &env::var("TARGET")?])
        .args(env::var("CARGO_ENCODED_RUSTFLAGS")?.split_terminator('\x1f'))
        .args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .arg(format!("-Clink-arg={argument}"))
        .output()?;
    Ok(linked.status.success())
}

/// The commit that is built, if this is a checkout and git is installed.
fn commit() -> Option<String> {
    if !Path::new(".git").exists() {
        return None; // The enclosing checkout belongs to another project.
    }
    let answer = Command::new("git").args(["rev-parse", "--short=12", "HEAD"]).output().ok()?;
    answer.status.success().then(|| String::from_utf8_lossy(&answer.stdout).trim().to_owned())
}
