//! Plans that damage one file of one member while others are behind, as in Ganesan et al., "Redundancy
//! Does Not Imply Fault Tolerance" (FAST 2017).
//!
//! Some damage leaves a valid log. The member is then repaired only if one that holds the entries is
//! reachable (rule 34), so these plans have no other faults that stop a node or cut a link.

use crate::plan::{Damage, DataFile, Fault, LEADER, Settings, Timed};
use quorate_types::Rng;

/// How long the members that are behind have been down when the file is damaged.
const BEHIND_MS: u64 = 2_500;
/// The times at which a plan damages a file.
const DAMAGE_AT_MS: [u64; 3] = [5_000, 14_000, 23_000];

/// The faults of such a plan. At its end, the leader may meet a wrong checksum.
pub(super) fn draw(settings: &Settings, rng: &mut Rng) -> Vec<Timed> {
    let mut faults = Vec::new();
    for at_ms in DAMAGE_AT_MS {
        // Most damage stops the member and so ends the series; an older copy of the log does not.
        let (file, how) = match rng.below(3) {
            0 => (DataFile::NewestSegment, Damage::OlderCopy),
            _ => (DataFile::ALL[rng.below(4) as usize], Damage::ALL[rng.below(6) as usize]),
        };
        let leader = rng.below(2) == 0;
        faults.extend(episode(settings, at_ms, file, how, leader, rng));
    }
    let at_ms = settings.faults_until_ms - 500;
    // Not always, because the election that follows would also free a member that is stuck.
    if rng.below(2) == 0 {
        faults.push(Timed { at_ms, fault: Fault::Alarm { node: LEADER } });
    }
    faults
}

/// A minority stops. Later a file of the leader or of another member is damaged, and usually all
/// others stop too. All return within two election timeouts, in any order.
pub fn episode(
    settings: &Settings,
    at_ms: u64,
    file: DataFile,
    how: Damage,
    leader: bool,
    rng: &mut Rng,
) -> Vec<Timed> {
    let first = rng.below(settings.nodes);
    let mut nodes = (0..settings.nodes).map(|n| 1 + (first + n) % settings.nodes);
    let all_stop = rng.below(3) > 0;
    let mut pause = || 100 + rng.below(2 * settings.election_ms.0);
    let mut faults = Vec::new();
    for node in nodes.by_ref().take((settings.nodes as usize - 1) / 2) {
        let fault = Fault::Kill { node, for_ms: BEHIND_MS + pause() };
        faults.push(Timed { at_ms: at_ms - BEHIND_MS, fault });
    }
    let rest: Vec<u64> = nodes.collect();
    let node = if leader { LEADER } else { rest[0] };
    faults.push(Timed { at_ms, fault: Fault::Damage { node, file, how, for_ms: pause() } });
    if all_stop {
        for node in rest {
            faults.push(Timed { at_ms, fault: Fault::Crash { node, for_ms: pause() } });
        }
    }
    faults
}
