//! Metrics of the nodes' wall clocks as seen by the leader. This module does not read a clock.

use std::sync::atomic::AtomicU64;

use prometheus_client::{
    metrics::gauge::Gauge,
    registry::{Registry, Unit},
};

/// The gauges of clocks; 0 on nodes that are not the leader.
#[derive(Debug, Default)]
pub(super) struct Clocks {
    pub(super) deviation: Gauge<f64, AtomicU64>,
    pub(super) lead: Gauge<f64, AtomicU64>,
    /// This one is set on all nodes.
    pub(super) jump: Gauge<f64, AtomicU64>,
}

impl Clocks {
    pub(super) fn register(&self, registry: &mut Registry) {
        for (name, help, gauge) in [
            (
                "clock_deviation",
                "Largest deviation of a voter's wall clock from the clocks of a quorum",
                &self.deviation,
            ),
            (
                "log_time_lead",
                "Time by which log time is ahead of the clocks of a quorum",
                &self.lead,
            ),
            (
                "clock_jump",
                "Jump of the clocks of a quorum that log time has not followed",
                &self.jump,
            ),
        ] {
            registry.register_with_unit(name, help, Unit::Seconds, gauge.clone());
        }
    }
}
