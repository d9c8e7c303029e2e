//! Tests of the web page in a real Chromium, against the real program.
//!
//! Without `chromedriver` they are skipped.

mod cluster;
mod data;
mod editing;
mod experiments;
mod operations;
mod overview;
mod shards;
mod simulator;
mod stage;
mod streaming;
mod visit;
pub(crate) mod webdriver;
