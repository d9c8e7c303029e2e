//! The parameters of outlier detection, with the defaults of gRFC A50 and Envoy.
//!
//! Each of the three detections can be disabled.

use quorate_resilience::ConfigError;
use quorate_types::Duration;

/// How outliers are detected. By default all three detections are on.
///
/// ```
/// use quorate_balance::{Balancer, outlier::{Config, ConsecutiveFailures}};
///
/// let strict = ConsecutiveFailures { threshold: 3, ..ConsecutiveFailures::default() };
/// let config = Config { consecutive_failures: Some(strict), ..Config::default() };
/// let builder = Balancer::builder().outlier(config)?;
/// # Ok::<(), quorate_balance::ConfigError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// The interval at which hosts are evaluated and readmitted; up to 1 h. Default 10 s.
    pub interval: Duration,
    /// The duration of an ejection, multiplied by the number of recent ejections. Default 30 s.
    pub base_ejection_time: Duration,
    /// The maximum duration of an ejection; at least `base_ejection_time`. Default 300 s.
    pub max_ejection_time: Duration,
    /// The maximum percentage of ejected hosts; one host can always be ejected. Default 10.
    pub max_ejection_percent: u32,
    /// Detection by success rate; `None` disables it.
    pub success_rate: Option<SuccessRate>,
    /// Detection by failure percentage; `None` disables it.
    pub failure_percentage: Option<FailurePercentage>,
    /// Detection by consecutive failures; `None` disables it.
    pub consecutive_failures: Option<ConsecutiveFailures>,
}

/// Ejects hosts whose success rate in an interval is far below the average of all hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SuccessRate {
    /// How far below the average a success rate may be, in thousandths of the standard deviation.
    /// Default 1900.
    pub stdev_factor: u32,
    /// The probability that a detected host is ejected, in percent. Default 100.
    pub enforcement_percentage: u32,
    /// The minimum number of hosts with `request_volume` calls for the detection to apply. Default
    /// 5.
    pub minimum_hosts: u32,
    /// The minimum number of calls of a host in the interval. Default 100.
    pub request_volume: u32,
}

/// Ejects hosts whose failure percentage in an interval exceeds a threshold, independent of the
/// others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FailurePercentage {
    /// The failure percentage above which a host is ejected. Default 85.
    pub threshold: u32,
    /// The probability that a detected host is ejected, in percent. Default 100.
    pub enforcement_percentage: u32,
    /// The minimum number of hosts with `request_volume` calls for the detection to apply. Default
    /// 5.
    pub minimum_hosts: u32,
    /// The minimum number of calls of a host in the interval. Default 50.
    pub request_volume: u32,
}

/// Ejects a host immediately after a number of consecutive failures. Envoy's
/// `consecutive_gateway_failure`; the caller defines what a failure is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsecutiveFailures {
    /// The number of consecutive failures. Default 5.
    pub threshold: u32,
    /// The probability that a detected host is ejected, in percent. Default 100.
    pub enforcement_percentage: u32,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(10),
            base_ejection_time: Duration::from_secs(30),
            max_ejection_time: Duration::from_secs(300),
            max_ejection_percent: 10,
            success_rate: Some(SuccessRate::default()),
            failure_percentage: Some(FailurePercentage::default()),
            consecutive_failures: Some(ConsecutiveFailures::default()),
        }
    }
}

impl Default for SuccessRate {
    fn default() -> Self {
        Self {
            stdev_factor: 1_900,
            enforcement_percentage: 100,
            minimum_hosts: 5,
            request_volume: 100,
        }
    }
}

impl Default for FailurePercentage {
    fn default() -> Self {
        Self { threshold: 85, enforcement_percentage: 100, minimum_hosts: 5, request_volume: 50 }
    }
}

impl Default for ConsecutiveFailures {
    fn default() -> Self {
        Self { threshold: 5, enforcement_percentage: 100 }
    }
}

impl Config {
    /// Disables all detections: no host is ever ejected.
    #[must_use]
    pub fn off() -> Self {
        Self {
            success_rate: None,
            failure_percentage: None,
            consecutive_failures: None,
            ..Self::default()
        }
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        let percent = |value: u32, field| ConfigError::check(value <= 100, field, "0 to 100");
        let positive = |value: u32, field| ConfigError::check(value > 0, field, "at least 1");
        let intervals = Duration::from_nanos(1)..=Duration::from_hours(1);
        ConfigError::check(intervals.contains(&self.interval), "interval", "1 ns to 1 h")?;
        ConfigError::check(!self.base_ejection_time.is_zero(), "base_ejection_time", "above zero")?;
        percent(self.max_ejection_percent, "max_ejection_percent")?;
        if let Some(rule) = self.success_rate {
            percent(rule.enforcement_percentage, "success_rate.enforcement_percentage")?;
            positive(rule.request_volume, "success_rate.request_volume")?;
        }
        if let Some(rule) = self.failure_percentage {
            percent(rule.threshold, "failure_percentage.threshold")?;
            percent(rule.enforcement_percentage, "failure_percentage.enforcement_percentage")?;
            positive(rule.request_volume, "failure_percentage.request_volume")?;
        }
        if let Some(rule) = self.consecutive_failures {
            positive(rule.threshold, "consecutive_failures.threshold")?;
            percent(rule.enforcement_percentage, "consecutive_failures.enforcement_percentage")?;
        }
        Ok(())
    }

    /// Whether any detection is enabled.
    pub(super) const fn detects(&self) -> bool {
        self.success_rate.is_some()
            || self.failure_percentage.is_some()
            || self.consecutive_failures.is_some()
    }
}
