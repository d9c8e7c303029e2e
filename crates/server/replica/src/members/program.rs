//! The feature level that this program supports, and the settings of its state machine.
//!
//! A build for tests plays the next release if `QUORATE_TEST_LEVEL` is set, so that upgrades are tested
//! with real processes. It has the [`PlantedPanic`] in `QUORATE_TEST_PANIC`. Other builds ignore both.

use std::{env, sync::LazyLock};

use crate::Support;
use quorate_state_machine::{FEATURE_LEVEL, MachineConfig, PlantedPanic, TEST_LEVEL};

/// The highest feature level that the nodes of this process can follow.
#[must_use]
pub fn supported_level() -> u32 {
    static IS_NEXT_RELEASE: LazyLock<bool> = LazyLock::new(|| {
        cfg!(feature = "simulated") && env::var_os("QUORATE_TEST_LEVEL").is_some()
    });
    if *IS_NEXT_RELEASE { TEST_LEVEL } else { FEATURE_LEVEL }
}

/// The settings with which this process applies entries.
#[must_use]
pub fn machine_config() -> MachineConfig {
    let planted =
        if cfg!(feature = "simulated") { env::var("QUORATE_TEST_PANIC").ok() } else { None };
    let planted_panic = planted.as_deref().and_then(PlantedPanic::parse);
    MachineConfig { supported_level: supported_level(), planted_panic, ..MachineConfig::default() }
}

impl Support {
    /// The levels of this program with `--feature-level-max`; 0 is no limit.
    #[must_use]
    pub fn capped_at(max: u32) -> Self {
        Self::new(supported_level(), max)
    }
}
