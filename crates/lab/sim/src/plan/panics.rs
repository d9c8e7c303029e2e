//! Plans in which the state machine panics in an entry: on one member, or on all.

use crate::plan::{Fault, LEADER, Settings, Timed};
use quorate_types::Rng;

/// The earliest times of the two episodes.
const EPISODES_FROM_MS: [u64; 2] = [2_000, 16_000];

/// The panics of a plan. Each member is corrected at a time of its own.
pub(super) fn draw(settings: &Settings, rng: &mut Rng) -> Vec<Timed> {
    let mut faults = Vec::new();
    for from_ms in EPISODES_FROM_MS {
        let at_ms = from_ms + rng.below(5_000);
        let nodes = match rng.below(4) {
            0 => vec![LEADER],
            1 => vec![1 + rng.below(settings.nodes)],
            _ => Vec::from_iter(1..=settings.nodes),
        };
        let panic = |node| Fault::Panic { node, for_ms: 500 + rng.below(8_000) };
        faults.extend(nodes.into_iter().map(panic).map(|fault| Timed { at_ms, fault }));
    }
    faults
}
