//! Plans in which the states of several members are damaged at once, among all other faults.

use crate::plan::{Fault, Rot, Settings, Timed};
use quorate_types::Rng;

/// What happens to the processes whose states are damaged.
#[derive(Clone, Copy)]
enum Course {
    PowerLoss,
    KilledInRepair,
    KeepRunning,
}

/// The earliest times of the episodes.
const EPISODES_FROM_MS: [u64; 3] = [4_000, 13_000, 22_000];

/// The damage of a plan.
pub(super) fn draw(settings: &Settings, rng: &mut Rng) -> Vec<Timed> {
    let mut faults = Vec::new();
    for from_ms in EPISODES_FROM_MS {
        faults.extend(episode(settings, from_ms + rng.below(5_000), rng));
    }
    faults
}

/// Nearly all members are damaged. They keep running, or have all just lost power, or are killed in the
/// middle of the repair.
fn episode(settings: &Settings, at_ms: u64, rng: &mut Rng) -> Vec<Timed> {
    let course =
        [Course::PowerLoss, Course::KilledInRepair, Course::KeepRunning][rng.below(3) as usize];
    let places_max = 1 + rng.below(5);
    let mut faults = Vec::new();
    for node in 1..=settings.nodes {
        let for_ms = 100 + rng.below(1_500);
        match course {
            Course::PowerLoss => faults.push(Timed { at_ms, fault: Fault::Crash { node, for_ms } }),
            Course::KilledInRepair => {
                let at_ms = at_ms + rng.below(1_000);
                faults.push(Timed { at_ms, fault: Fault::Kill { node, for_ms } });
            }
            Course::KeepRunning => {}
        }
        if rng.below(8) > 0 {
            let how = [Rot::Bit, Rot::Byte, Rot::Sector][rng.below(3) as usize];
            let fault = Fault::Rot { node, how, places: 1 + rng.below(places_max) as u8 };
            faults.push(Timed { at_ms: at_ms + 1, fault });
        }
    }
    faults
}
