//! Chooses between Linux's own interfaces and the portable code that macOS runs.
//!
//! Both are compiled on each system. A build for tests runs the portable code on Linux too, if
//! `QUORATE_TEST_PORTABLE` is set. Other builds ignore that variable.

/// Whether to use `/proc` and the adoption of orphans.
#[must_use]
pub fn is_linux() -> bool {
    cfg!(target_os = "linux")
        && !(cfg!(feature = "simulated") && std::env::var_os("QUORATE_TEST_PORTABLE").is_some())
}
