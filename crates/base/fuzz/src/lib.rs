//! Fuzzing for the decoders of external input; only used in tests.
//!
//! A target is a unit test next to its decoder, named `fuzz_...`. By default it runs a fixed number
//! of iterations, the same in every run. With `QUORATE_FUZZ_SECONDS=10`, each target runs for this
//! long with a new seed. A failure prints its input and its seed: `QUORATE_FUZZ_SEED=...` repeats
//! that one iteration. `docs/internals/testing.md` has the commands.

mod mutate;
mod run;
mod values;

pub use mutate::mutate;
pub use run::Target;
pub use values::{every_message, message, pool, text};
