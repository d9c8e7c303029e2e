//! Sets the version that the program prints.
//!
//! Only a release names its commit, by `QUORATE_COMMIT`, so a new commit recompiles nothing.

use std::env;

fn main() {
    println!("cargo::rerun-if-env-changed=QUORATE_COMMIT");
    let mut version = env!("CARGO_PKG_VERSION").to_owned();
    if let Ok(commit) = env::var("QUORATE_COMMIT") {
        version += &format!(" (commit {commit})");
    }
    println!("cargo::rustc-env=QUORATE_VERSION={version}");
}
