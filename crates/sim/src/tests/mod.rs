//! Tests that the simulator finds bugs.

mod planted;
mod scenes;
