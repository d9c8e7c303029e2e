//! Elections where a sync takes as long as an election timeout, or several times that.

use std::collections::BTreeMap;

use quorate_types::{Duration, Instant};

use crate::network::{Network, ms, n};

/// How often the disks are looked at.
const TURN: Duration = Duration::from_millis(10);

/// Disks that write and sync what waits, all of it at once, in a time of their own.
struct Disks {
    syncs: Vec<Duration>,
    /// When a member's sync began, and how many writes it covers.
    running: BTreeMap<u64, (Instant, usize)>,
}

impl Disks {
    fn of(network: &mut Network, syncs_ms: &[u64]) -> Self {
        network.disk_stands.extend((1..=syncs_ms.len() as u64).map(n));
        Self { syncs: syncs_ms.iter().map(|&span| ms(span)).collect(), running: BTreeMap::new() }
    }

    fn turn(&mut self, network: &mut Network) {
        network.run(TURN);
        for (id, &span) in (1..).zip(&self.syncs) {
            let waiting = network.node(id).writes.len();
            if !network.node(id).up || waiting == 0 {
                self.running.remove(&id);
                continue;
            }
            let (began, covered) = *self.running.entry(id).or_insert((network.now, waiting));
            if network.now.since(began) >= span {
                (0..covered).for_each(|_| assert!(network.persist_one(id), "it is waiting"));
                self.running.remove(&id);
            }
        }
    }
}

/// Restarts the whole cluster and then its leader; each time somebody must lead within `bound`.
fn elects(syncs_ms: &[u64], bound: Duration) {
    let mut network = Network::new(syncs_ms.len() as u64);
    let mut disks = Disks::of(&mut network, syncs_ms);
    for round in 0..10 {
        let began = network.now;
        let leader = loop {
            disks.turn(&mut network);
            let leader = network.leader().filter(|&id| network.raft(id).status().leader_ready);
            match leader {
                Some(leader) => break leader,
                None => assert!(
                    network.now.since(began) < bound,
                    "round {round}: nobody leads after {bound:?} with syncs of {syncs_ms:?} ms"
                ),
            }
        };
        network.crash(leader);
        (0..20).for_each(|_| disks.turn(&mut network));
        network.restart(leader);
    }
}

#[test]
fn a_leader_is_elected_however_long_syncs_take() {
    for sync in [50, 250, 310, 700, 1_500] {
        elects(&[sync; 3], ms(60 * sync.max(500)));
        elects(&[sync; 5], ms(60 * sync.max(500)));
    }
}

#[test]
fn a_candidate_with_a_fast_disk_waits_for_voters_with_slow_ones() {
    elects(&[1, 700, 700], ms(60_000));
    elects(&[1, 1, 900, 900, 900], ms(60_000));
}
