//! Tests that the simulator finds bugs.

mod damage;
mod planted;
mod scenes;
