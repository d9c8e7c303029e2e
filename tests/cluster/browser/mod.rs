//! Tests of the web page in a real Chromium, against the real program.
//!
//! Without `chromedriver` they are skipped; with `QUORATE_REQUIRE_CHROMIUM=1` they fail instead.

mod cluster;
mod data;
mod experiments;
mod simulator;
mod stage;
mod visit;
mod webdriver;
