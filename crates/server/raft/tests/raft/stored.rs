//! A leader whose old entries are only on disk.

use quorate_raft::{
    AppendResponse, AppendResult, Config, Entry, HardState, Input, Membership, Message, Need,
    Payload, Raft, ReadLog, Ready, Restored, Stored,
};
use quorate_types::{Instant, LogTime, Term};

use crate::network::{i, ms, n};

/// The only voter, with the entries 1 to 9 on disk, and a learner.
struct Leader {
    raft: Raft,
    now: Instant,
}

fn entries(indexes: core::ops::RangeInclusive<u64>) -> Vec<Entry> {
    let entry = |index| Entry {
        index: i(index),
        term: Term::new(1),
        time: LogTime::ZERO,
        payload: Payload::Noop,
    };
    indexes.map(entry).collect()
}

fn sent(ready: &Ready) -> Vec<u64> {
    let appends = ready.messages.iter().filter_map(|(_, message)| match message {
        Message::AppendRequest(request) => Some(&request.entries),
        _ => None,
    });
    appends.flatten().map(|entry| entry.index.value()).collect()
}

impl Leader {
    /// The leader, and its read after the learner has acknowledged entry 3.
    fn reading() -> (Self, ReadLog) {
        let restored = Restored {
            hard: HardState { term: Term::new(1), vote: None, commit: i(10) },
            stored: Stored { terms: vec![(i(1), Term::new(1))], sizes: Vec::new() },
            entries: entries(10..=10),
            applied: i(10),
            membership: Membership { learners: [n(2)].into(), ..Membership::of([n(1)]) },
            ..Restored::default()
        };
        let raft = Raft::new(Config::new(n(1)), restored, Instant::ZERO);
        let mut leader = Self { raft, now: Instant::ZERO.after(ms(1_000)) };
        leader.step(Input::Tick);
        let read = leader.matched(3).log_reads[0];
        assert_eq!((read.from, read.through), (i(4), i(9)));
        (leader, read)
    }

    fn step(&mut self, input: Input) -> Ready {
        let mut ready = Ready::default();
        self.raft.step(self.now, input, &mut ready);
        self.raft.check_invariants();
        for append in &ready.appends {
            self.step(Input::Persisted { hard: append.hard_mark, log: append.log_mark });
        }
        ready
    }

    fn matched(&mut self, index: u64) -> Ready {
        let result = AppendResult::Matched { match_index: i(index) };
        let message =
            Message::AppendResponse(AppendResponse { term: Term::new(2), round: 0, result });
        self.step(Input::Message { from: n(2), message })
    }
}

#[test]
fn entries_from_disk_are_followed_by_those_in_memory() {
    let (mut leader, read) = Leader::reading();
    assert!(leader.step(Input::Tick).log_reads.is_empty(), "one read at a time");
    let ready = leader.step(Input::LogRead { read, entries: entries(4..=9) });
    assert_eq!(sent(&ready), Vec::from_iter(4..=11));
}

#[test]
fn an_outdated_read_sends_and_removes_nothing() {
    for (result, purged) in [(entries(4..=9), 0), (entries(4..=9), 5), (Vec::new(), 5)] {
        let (mut leader, read) = Leader::reading();
        leader.matched(6);
        leader.step(Input::Purge { through: i(purged) });
        let ready = leader.step(Input::LogRead { read, entries: result });
        assert_eq!((sent(&ready), ready.purged), (vec![], None));
        assert_eq!(ready.log_reads[0].from, i(7));
    }
}

#[test]
fn a_failed_read_leads_to_a_snapshot_that_holds_the_log_however_long_it_takes() {
    for result in [Vec::new(), entries(5..=9)] {
        let (mut leader, read) = Leader::reading();
        assert_eq!(leader.step(Input::LogRead { read, entries: result }).snapshots.len(), 1);
        leader.step(Input::Applied { index: i(11) });
        leader.now = leader.now.after(ms(3_600_000));
        assert_eq!(leader.step(Input::Tick).snapshots.len(), 1, "its report may be lost");
        assert_eq!(leader.raft.needs(), [(i(10), Need::Snapshot)]);
        leader.step(Input::SnapshotSent { peer: n(2), installed: Some(i(10)) });
        assert_eq!(leader.raft.needs(), [(i(10), Need::CatchingUp)]);
        leader.now = leader.now.after(ms(60_000));
        leader.step(Input::Tick);
        assert_eq!(leader.raft.needs(), [(i(10), Need::Absent)]);
    }
}
