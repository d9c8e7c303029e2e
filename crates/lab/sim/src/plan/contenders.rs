//! Clients that contend for a shared lock, a semaphore or a leadership.

use crate::{
    history::Contention,
    plan::Settings,
    workload::{Intent, Planned},
};
use quorate_types::Rng;

const CLIENTS: u64 = 5;
/// How often each client asks for the lock.
const ROUNDS: u64 = 15;

/// The intents of additional clients, which all use one lock.
pub(super) fn draw(others: &[Planned], settings: &Settings, rng: &mut Rng) -> Vec<Planned> {
    // Only a semaphore has permits. A lock that has none and is not shared is an election.
    let (lock, shared, permits) = match rng.below(3) {
        0 => ("semaphore", false, 2),
        1 => ("election/e", false, 0),
        _ => ("shared", true, 0),
    };
    let first = 1 + others.iter().map(|planned| planned.client).max().unwrap_or(0);
    let think_ms_max = settings.faults_until_ms / ROUNDS / 2;
    let mut intents = Vec::new();
    for round in 0..CLIENTS * ROUNDS {
        let is_writer = rng.below(4) == 0;
        let acquire = Contention::Acquire {
            shared: shared && !is_writer,
            // Sometimes the number contradicts that of the others.
            permits: if is_writer { 0 } else { permits * (1 + u32::from(rng.below(16) == 0)) },
            wait_ms: [0, 500, 2_000, 4_000][rng.below(4) as usize],
            delay_ms: [0, 700][rng.below(2) as usize],
        };
        let proclaim = (!shared && permits == 0).then_some(Contention::Proclaim);
        let end = match rng.below(12) {
            0 => Some(Contention::BreakAll),
            1..3 => Some(Contention::Break),
            // The holder crashes, and its grant expires.
            3..6 => None,
            _ => Some(Contention::Release),
        };
        for step in [Some(acquire), proclaim, end].into_iter().flatten() {
            let intent = Intent::Contend { lock: lock.to_owned(), step };
            intents.push(Planned {
                client: first + round % CLIENTS,
                think_ms: rng.below(think_ms_max),
                intent,
            });
        }
    }
    intents
}
