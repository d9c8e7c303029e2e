//! The feature level that this program supports.
//!
//! A build for tests plays the next release if `QUORATE_TEST_LEVEL` is set, so that upgrades are tested
//! with real processes. Other builds ignore the variable.

use std::{env, sync::LazyLock};

use crate::Support;
use quorate_state_machine::{FEATURE_LEVEL, TEST_LEVEL};

/// The highest feature level that the nodes of this process can follow.
#[must_use]
pub fn supported_level() -> u32 {
    static IS_NEXT_RELEASE: LazyLock<bool> = LazyLock::new(|| {
        cfg!(feature = "simulated") && env::var_os("QUORATE_TEST_LEVEL").is_some()
    });
    if *IS_NEXT_RELEASE { TEST_LEVEL } else { FEATURE_LEVEL }
}

impl Support {
    /// That of this program with `--feature-level-max`; 0 is no limit.
    #[must_use]
    pub fn held_at(max: u32) -> Self {
        Self::new(supported_level(), max)
    }
}
