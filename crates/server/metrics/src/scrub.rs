//! The metrics of the scrub, and of repairs of damaged data.

use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

#[derive(Debug, Default)]
pub(super) struct Scrub {
    pub(super) comparisons: Counter,
    pub(super) differs: Gauge,
    pub(super) saved_files: Gauge,
}

impl Scrub {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Scrubs that found this node's state equal or different";
        registry.register("scrub_verdicts", help, self.comparisons.clone());
        let help = "1 if the last scrub found that this node's state differs";
        registry.register("scrub_state_differs", help, self.differs.clone());
        let help = "Files with rows that differed when a majority outvoted this node";
        registry.register("scrub_saved_files", help, self.saved_files.clone());
    }
}

/// The kinds have a series from the start, so that a query sees their first increase.
const KINDS: [&str; 6] = ["rows", "snapshot", "local", "log", "state_file", "file"];

#[derive(Debug, Default)]
pub(super) struct Repairs {
    pub(super) completed: Family<[(&'static str, &'static str); 1], Counter>,
    pub(super) recent: Gauge,
    pub(super) active: Gauge,
    pub(super) lost: Gauge,
}

impl Repairs {
    pub(super) fn register(&self, registry: &mut Registry) {
        for kind in KINDS {
            self.completed.get_or_create(&[("kind", kind)]).inc_by(0);
        }
        registry.register("repairs", "Completed repairs of damaged data", self.completed.clone());
        let help = "Repairs on this disk in the last 7 days, also by earlier processes";
        registry.register("repairs_recent", help, self.recent.clone());
        registry.register("repair_active", "1 while a repair is in progress", self.active.clone());
        let help = "Damaged ranges of rows of which no member has a copy";
        registry.register("repair_lost_ranges", help, self.lost.clone());
    }
}
