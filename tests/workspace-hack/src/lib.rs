//! This crate has no code. Its manifest enables the features that tests add to the program's
//! dependencies, so that `cargo test` reuses the build of `cargo run`. `.ci/plans.py` checks that.
//!
//! No crate depends on it, so `cargo install` and `cargo build -p quorate` have none of these features.
