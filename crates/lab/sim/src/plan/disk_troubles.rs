//! Plans in which disks are full, slow or hanging for long, and a quorum always stays fit.
//!
//! They have no other faults, so that the cluster must serve throughout (`world/progress.rs`).

use crate::{
    plan::{Fault, LEADER, Settings, Timed},
    workload::{Intent, Planned},
};
use quorate_types::Rng;

/// The starts of the two episodes. A member catches up between them.
const EPISODES_FROM_MS: [u64; 2] = [3_000, 17_000];
/// The length of an episode: longer than a put may wait.
const EPISODE_MS: u64 = 12_000;
/// The pause between the puts of the client that writes throughout.
const PUT_INTERVAL_MS: u64 = 250;

/// The faults of a plan: in each episode one disk hangs or is full, or all disks are slow.
pub(super) fn draw(settings: &Settings, rng: &mut Rng) -> Vec<Timed> {
    let mut faults = Vec::new();
    for at_ms in EPISODES_FROM_MS {
        let for_ms = EPISODE_MS;
        let node = if rng.below(2) == 0 { LEADER } else { 1 + rng.below(settings.nodes) };
        match rng.below(3) {
            0 => faults.push(Timed { at_ms, fault: Fault::Stall { node, for_ms } }),
            1 => faults.push(Timed { at_ms, fault: Fault::Short { node, for_ms } }),
            _ => {
                let sync_ms = 1_000 + rng.below(1_500) as u32;
                for node in 1..=settings.nodes {
                    faults.push(Timed { at_ms, fault: Fault::SlowSync { node, sync_ms, for_ms } });
                }
            }
        }
    }
    faults
}

/// An additional client that puts a key until the faults stop.
pub(super) fn writer(intents: &[Planned], settings: &Settings) -> Vec<Planned> {
    let client = 1 + intents.iter().map(|planned| planned.client).max().unwrap_or(0);
    let intent = Intent::Put { key: "steady".to_owned() };
    let put = Planned { client, think_ms: PUT_INTERVAL_MS, intent };
    vec![put; (settings.faults_until_ms / PUT_INTERVAL_MS) as usize]
}
