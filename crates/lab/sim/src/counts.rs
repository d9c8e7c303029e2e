//! Counts the events of a simulation, which show whether its faults had an effect.

use std::collections::BTreeMap;

use crate::plan::Fault;

/// How often each event occurred.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Faults that had an effect, by their name in a plan.
    pub faults: BTreeMap<String, u64>,
    /// Events in the cluster.
    pub events: BTreeMap<&'static str, u64>,
    /// The outcomes of the clients' calls.
    pub operations: BTreeMap<&'static str, u64>,
}

impl Counts {
    pub(crate) fn count(&mut self, what: &'static str) {
        *self.events.entry(what).or_default() += 1;
    }

    pub(crate) fn add_events(&mut self, what: &'static str, count: u64) {
        if count > 0 {
            *self.events.entry(what).or_default() += count;
        }
    }

    /// Raises the count of an event to `count`, for a caller that knows a total.
    pub(crate) fn at_least(&mut self, what: &'static str, count: u64) {
        if count > 0 {
            let known = self.events.entry(what).or_default();
            *known = count.max(*known);
        }
    }

    pub(crate) fn fault(&mut self, fault: &Fault) {
        *self.faults.entry(fault.name()).or_default() += 1;
    }

    pub(crate) fn operation(&mut self, what: &'static str) {
        *self.operations.entry(what).or_default() += 1;
    }

    /// Adds another run's counts.
    pub fn add(&mut self, other: &Self) {
        for (name, count) in &other.faults {
            *self.faults.entry(name.clone()).or_default() += count;
        }
        for (name, count) in &other.events {
            *self.events.entry(name).or_default() += count;
        }
        for (name, count) in &other.operations {
            *self.operations.entry(name).or_default() += count;
        }
    }
}
