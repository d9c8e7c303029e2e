//! The parameters of load shedding, with CoDel's defaults.
//!
//! [`Config`] has the values as given, [`ValidConfig`] the validated ones.

use crate::{ConfigError, concurrency_limit::CLASSES};
use quorate_types::Duration;

/// The number of steps in which a class is shed.
pub const STEPS: u32 = 10;

/// When calls are shed, and which.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// A queue is not draining if its minimum delay in an interval is above this; above zero, up
    /// to 10 s. Default 5 ms, as in CoDel.
    pub target: Duration,
    /// How long the delay must stay above the target; at least the target, up to 1 min. Default
    /// 100 ms, as in CoDel.
    pub interval: Duration,
    /// The number of classes of calls, 1 to 8: 0 is the most important. Default 4.
    pub classes: u8,
    /// The number of the most important classes that are never shed; up to `classes`. Default 0.
    pub never_shed: u8,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            target: Duration::from_millis(5),
            interval: Duration::from_millis(100),
            classes: 4,
            never_shed: 0,
        }
    }
}

impl Config {
    /// Validates the parameters.
    ///
    /// # Errors
    /// The first invalid parameter.
    ///
    /// ```
    /// use quorate_resilience::load_shed::Config;
    ///
    /// assert!(Config { classes: 3, never_shed: 1, ..Config::default() }.validate().is_ok());
    /// assert!(Config { classes: 0, ..Config::default() }.validate().is_err());
    /// ```
    pub fn validate(self) -> Result<ValidConfig, ConfigError> {
        ConfigError::zero(self.target.is_zero(), "target")?;
        ConfigError::range(self.target <= Duration::from_secs(10), "target", "1 ns to 10 s")?;
        let intervals = self.target..=Duration::from_mins(1);
        ConfigError::range(intervals.contains(&self.interval), "interval", "target to 1 min")?;
        let inside = (1..=CLASSES).contains(&usize::from(self.classes));
        ConfigError::range(inside, "classes", "1 to 8")?;
        ConfigError::range(self.never_shed <= self.classes, "never_shed", "0 to classes")?;
        Ok(ValidConfig(self))
    }
}

/// A valid [`Config`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValidConfig(pub(super) Config);

impl Default for ValidConfig {
    fn default() -> Self {
        Config::default().validate().expect("the defaults work")
    }
}

impl ValidConfig {
    /// The parameters.
    #[must_use]
    pub const fn config(&self) -> &Config {
        &self.0
    }

    /// The pressure at which all calls are shed that can be.
    pub(super) fn pressure_max(&self) -> u32 {
        u32::from(self.0.classes - self.0.never_shed) * STEPS
    }
}
