//! Determines the commit that is built. With the feature `protos`, which tests and examples have, it also
//! compiles `proto/`, checks that the committed code is current, and compiles the protos of examples.

#[cfg(feature = "protos")]
#[path = "proto/generate.rs"]
mod generate;

#[cfg(feature = "protos")]
use std::{env, error::Error, fs};
use std::{path::Path, process::Command};

/// The services of examples.
#[cfg(feature = "protos")]
const EXAMPLES: [&str; 2] = ["examples/counter/counter.proto", "examples/greeter/greeter.proto"];

/// Changes with each commit, so that the version always names the built commit.
const GIT_LOG: &str = ".git/logs/HEAD";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    #[cfg(feature = "protos")]
    if let Err(error) = compile_protos() {
        println!("cargo::error={}", error.to_string().replace('\n', " "));
    }
    if Path::new(GIT_LOG).exists() {
        println!("cargo::rerun-if-changed={GIT_LOG}");
    }
    let version = env!("CARGO_PKG_VERSION");
    let version = commit()
        .map_or_else(|| version.to_owned(), |commit| format!("{version} (commit {commit})"));
    println!("cargo::rustc-env=QUORATE_VERSION={version}");
}

#[cfg(feature = "protos")]
fn compile_protos() -> Result<(), Box<dyn Error>> {
    for path in EXAMPLES {
        println!("cargo::rerun-if-changed={path}");
    }
    // The published package has neither the protos nor the other crates.
    if Path::new("crates").exists() {
        check_committed_code()?;
    }
    Ok(tonic_prost_build::configure().compile_fds(protox::compile(EXAMPLES, ["examples"])?)?)
}

#[cfg(feature = "protos")]
fn check_committed_code() -> Result<(), Box<dyn Error>> {
    for path in ["proto"].into_iter().chain(generate::COMMITTED) {
        println!("cargo::rerun-if-changed={path}");
    }
    let fresh = Path::new(&env::var("OUT_DIR")?).join("generated");
    let _absent = fs::remove_dir_all(&fresh);
    fs::create_dir(&fresh)?;
    generate::check(Path::new(""), &fresh, false)
}

/// The commit that is built, if this is a checkout and git is installed.
fn commit() -> Option<String> {
    if !Path::new(".git").exists() {
        return None; // The enclosing checkout belongs to another project.
    }
    let answer = Command::new("git").args(["rev-parse", "--short=12", "HEAD"]).output().ok()?;
    answer.status.success().then(|| String::from_utf8_lossy(&answer.stdout).trim().to_owned())
}
