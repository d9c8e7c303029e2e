//! Runs the shop with real processes, kills and freezes them, and checks the books.
//!
//! An application needs nothing of this. `tour.rs` shows a few faults, and `matrix.rs` tries each fault
//! at each step.

mod books;
mod child;
mod matrix;
mod process;
mod system;
mod tour;

pub use child::{place, resolve};
pub use matrix::{Selection, matrix};
pub use tour::tour;
