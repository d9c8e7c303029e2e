//! Compares the counts of a group with a recount of all events.

use std::collections::BTreeSet;

use crate::invariants::{Broken, broken::require};
use quorate_proto::group::v1::Progress;

use super::{Log, Model};

impl Model {
    pub(super) fn recount(
        &self,
        log: &Log,
        progress: &Progress,
        listed: &BTreeSet<u64>,
        now: u64,
        is_prompt: bool,
    ) -> Result<(), Broken> {
        let name = &self.settings.name;
        let mut lag = 0;
        let mut parked = BTreeSet::new();
        let mut missed = self.missed_before;
        // A group need not count them as missed, because it gets a later event of their key.
        let mut compacted = 0;
        // These events are in flight, unless an erasure has made them missed.
        let mut erased = 0;
        for (&at, event) in log.events.iter().filter(|(_, event)| self.must_deliver(event)) {
            if log.is_compacted(at) && !self.is_held(at, now) {
                compacted += 1;
            } else if !log.is_kept(event) && !self.is_held(at, now) {
                missed += 1;
            } else if self.is_parked(at, now) {
                parked.insert(at);
            } else {
                lag += 1;
                erased += u64::from(log.is_erased(at));
            }
        }
        require(listed.is_subset(&parked), "group-blame", || {
            format!("{name} has parked {listed:?}, but only {parked:?} have failed")
        })?;
        let &Progress { parked_count, missed_count, provisional, .. } = progress;
        let shown = [progress.lag, parked_count, missed_count];
        let counted = [lag, parked.len() as u64, missed];
        let message = || format!("{name} shows lag, parked and missed {shown:?}, not {counted:?}");
        let sum = |counts: [u64; 3]| counts.iter().sum::<u64>();
        require(sum(shown) >= sum(counted), "group-none-lost", message)?;
        let lags = lag - erased..=lag;
        let missed_max = missed + compacted + erased;
        let is_true = match (provisional, is_prompt) {
            (false, true) => {
                lags.contains(&progress.lag) && shown[1] == counted[1] && missed_count <= missed_max
            }
            (false, false) => sum(shown) <= sum(counted) + compacted,
            (true, _) => progress.lag >= *lags.start() && missed_count <= missed_max,
        };
        require(is_true, "group-counts", message)
    }
}
