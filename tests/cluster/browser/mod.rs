//! Tests of the web page in a real Chromium, against the real program.
//!
//! Without `chromedriver` they are skipped.

mod cluster;
mod data;
mod experiments;
mod operations;
mod shards;
mod simulator;
mod stage;
mod visit;
mod webdriver;
