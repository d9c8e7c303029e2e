//! Disks that are slow, hang or lack space: who leads, and whether elections end (rule 21).

use std::collections::BTreeMap;

use quorate_raft::{Input, RoleKind};
use quorate_types::{Duration, Instant};

use crate::network::{Network, ms, n};

/// How often the disks are looked at.
const TURN: Duration = Duration::from_millis(10);

/// The driver reports a disk as stalled once a write has waited this long.
const STALL: Duration = Duration::from_secs(2);

/// Disks that write and sync what waits, all of it at once, in a time of their own.
struct Disks {
    syncs: Vec<Duration>,
    /// When a member's sync began, and how many writes it covers.
    running: BTreeMap<u64, (Instant, usize)>,
    /// When each waiting write of a member was handed out.
    handed: BTreeMap<u64, Vec<Instant>>,
}

impl Disks {
    fn of(network: &mut Network, syncs_ms: &[u64]) -> Self {
        network.disk_stands.extend((1..=syncs_ms.len() as u64).map(n));
        let syncs = syncs_ms.iter().map(|&span| ms(span)).collect();
        Self { syncs, running: BTreeMap::new(), handed: BTreeMap::new() }
    }

    fn turn(&mut self, network: &mut Network) {
        network.run(TURN);
        for (id, &span) in (1..).zip(&self.syncs) {
            let waiting = network.node(id).writes.len();
            let handed = self.handed.entry(id).or_default();
            if !network.node(id).up || waiting == 0 {
                self.running.remove(&id);
                handed.clear();
                continue;
            }
            handed.resize(waiting, network.now);
            let (began, covered) = *self.running.entry(id).or_insert((network.now, waiting));
            if network.now.since(began) >= span {
                (0..covered).for_each(|_| assert!(network.persist_one(id), "it is waiting"));
                self.running.remove(&id);
                handed.drain(..covered);
            }
            let is_stalled = handed.first().is_some_and(|&at| network.now.since(at) >= STALL);
            network.step(id, Input::DiskStalled(is_stalled));
        }
    }

    /// Lets time pass, with a proposal at the leader every 100 ms.
    fn run_busy(&mut self, network: &mut Network, span: Duration) {
        for _ in 0..span.as_millis() / 100 {
            if let Some(leader) = network.leader() {
                network.propose(leader, "a");
            }
            (0..10).for_each(|_| self.turn(network));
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
    for sync in [50, 250, 310, 700, 1_500, 2_300, 5_000] {
        elects(&[sync; 3], ms(60 * sync.max(500)));
        elects(&[sync; 5], ms(60 * sync.max(500)));
    }
}

#[test]
fn a_candidate_with_a_fast_disk_waits_for_voters_with_slow_ones() {
    elects(&[1, 700, 700], ms(60_000));
    elects(&[1, 1, 900, 900, 900], ms(60_000));
}

/// Three members, of which the first leads and has heard from the others.
fn led_by_the_first() -> Network {
    let mut network = Network::new(3);
    network.elect(1);
    network.run(ms(100));
    network
}

#[test]
fn rule_21_a_leader_stays_and_commits_if_all_disks_are_slow() {
    for sync in [1_200, 1_600, 2_300, 5_000, 12_000] {
        let mut network = led_by_the_first();
        let term = network.raft(1).status().term;
        Disks::of(&mut network, &[sync; 3]).run_busy(&mut network, ms(5 * sync));
        assert_eq!(network.role(1), RoleKind::Leader, "with syncs of {sync} ms");
        assert_eq!(network.raft(1).status().term, term, "with syncs of {sync} ms");
        assert!(network.applied(1).len() as u64 >= 2 * sync / 100, "with syncs of {sync} ms");
    }
}

#[test]
fn rule_21_a_leader_whose_disk_hangs_hands_over_once_the_others_are_much_faster() {
    for (others, within) in
        [(10, 2_200), (300, 3_500), (1_200, 15_000), (2_500, 45_000), (4_000, 70_000)]
    {
        let mut network = led_by_the_first();
        Disks::of(&mut network, &[u64::from(u32::MAX), others, others])
            .run_busy(&mut network, ms(within));
        assert_eq!(network.role(1), RoleKind::Follower, "the others sync in {others} ms");
        assert!(network.leader().is_some(), "the others sync in {others} ms");
    }
}

#[test]
fn rule_21_a_leader_hands_over_when_the_others_recover_from_a_common_hang() {
    let mut network = led_by_the_first();
    let mut disks = Disks::of(&mut network, &[u64::from(u32::MAX); 3]);
    disks.run_busy(&mut network, ms(30_000));
    assert_eq!(network.role(1), RoleKind::Leader);
    disks.syncs[1..].fill(ms(10));
    disks.run_busy(&mut network, ms(1_000));
    assert!(network.leader().is_some_and(|leader| leader != 1));
}

#[test]
fn rule_21_a_leader_hands_over_if_a_quorum_needs_older_entries_from_its_hanging_disk() {
    let mut network = led_by_the_first();
    network.cut.insert((n(1), n(3)));
    network.propose(1, "missed");
    network.run(ms(100));
    // This network ends no read from a disk.
    network.step(1, Input::Evict { through: network.commit(1) });
    network.heal();
    let committed = network.commit(1);
    Disks::of(&mut network, &[u64::from(u32::MAX), 10, 10]).run_busy(&mut network, ms(2_500));
    assert_eq!(network.leader(), Some(2));
    assert!(network.commit(3) > committed);
}

#[test]
fn a_stalled_leader_stays_while_the_member_that_reads_from_its_disk_has_just_advanced() {
    let mut network = led_by_the_first();
    network.cut.insert((n(1), n(3)));
    network.propose(1, "missed");
    network.settle();
    network.step(1, Input::Evict { through: network.commit(1) });
    network.heal();
    network.disk_stands.insert(n(1));
    network.propose(1, "waits");
    network.step(1, Input::DiskStalled(true));
    network.run(ms(300));
    assert_eq!(network.leader(), Some(1));
    network.run(ms(2_000));
    assert_eq!(network.leader(), Some(2));
}

#[test]
fn rule_21_an_unfit_leader_hands_over_only_to_a_fit_voter() {
    let mut network = led_by_the_first();
    network.step(2, Input::Unfit(true));
    network.step(3, Input::DiskStalled(true));
    network.run(ms(100));
    network.step(1, Input::Unfit(true));
    network.run(ms(5_000));
    assert_eq!(network.leader(), Some(1));
    network.step(3, Input::DiskStalled(false));
    network.run(ms(200));
    assert_eq!(network.leader(), Some(3));
}

#[test]
fn rule_21_a_stalled_leader_steps_down_only_without_a_quorum() {
    let mut alone = Network::new(1);
    alone.elect(1);
    alone.step(1, Input::DiskStalled(true));
    alone.run(ms(5_000));
    assert_eq!(alone.role(1), RoleKind::Leader);

    let mut network = led_by_the_first();
    network.isolate(1);
    network.step(1, Input::DiskStalled(true));
    network.run(ms(3_000));
    assert_eq!(network.role(1), RoleKind::Follower, "it does not campaign either");
    network.step(1, Input::DiskStalled(false));
    network.run(ms(700));
    assert_eq!(network.role(1), RoleKind::PreCandidate);
}
