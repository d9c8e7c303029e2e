//! A start over a log: what it founds, what it takes up and what it refuses.

use super::*;
use crate::{Error, start::restore};
use quorate_raft::{Append, HardMark, HardState, LogMark, Restored};
use quorate_storage::{Wal, WalOptions};
use quorate_store::files::MemoryFiles;
use quorate_types::{LogIndex, LogTime, Rng};

fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId::new).collect()
}

/// Starts over these files and this state, then loses power.
fn start(files: &MemoryFiles, head: &Head, listed: &[u64]) -> Result<Restored, Error> {
    let (mut wal, recovered) = Wal::open(files.clone(), WalOptions::default())?;
    let restored = restore(&mut wal, recovered, head, Some(&nodes(listed)));
    drop(wal);
    files.crash(&mut Rng::new(1));
    restored
}

fn refusal(files: &MemoryFiles, head: &Head, listed: &[u64]) -> String {
    match start(files, head, listed).expect_err("refused") {
        Error::Members(error) => error.to_string(),
        error => panic!("{error}"),
    }
}

#[test]
fn every_founder_has_the_members_in_its_log_before_it_speaks() {
    let (one, other) = (MemoryFiles::new(), MemoryFiles::new());
    let first = start(&one, &Head::default(), &[1, 2, 3]).expect("it founds");
    assert_eq!(first, start(&other, &Head::default(), &[3, 2, 1]).expect("it founds"));
    assert_eq!(first.membership.voters, nodes(&[1, 2, 3]));
    let [entry] = &first.entries[..] else { panic!("one entry, not {:?}", first.entries) };
    assert_eq!((entry.index.value(), entry.term.value()), (1, 1));
    assert_eq!(entry.payload, Payload::Membership(first.membership.clone()));
    assert_eq!(first.hard, HardState { term: entry.term, ..HardState::default() });
    let again = start(&one, &Head::default(), &[1, 2, 3]).expect("as it was");
    assert_eq!(again, Restored { restarted: true, ..first });
}

#[test]
fn later_starts_take_the_voters_from_the_log_whatever_is_listed() {
    let files = MemoryFiles::new();
    let founded = start(&files, &Head::default(), &[1, 2, 3]).expect("it founds");
    let applied = Head { membership: founded.membership, ..Head::default() };
    for head in [Head::default(), applied] {
        for listed in [&[1][..], &[1, 2, 3, 4], &[]] {
            let restored = start(&files, &head, listed).expect("the list only has addresses");
            assert_eq!(restored.membership.voters, nodes(&[1, 2, 3]));
        }
    }
    let alone = MemoryFiles::new();
    assert!(refusal(&alone, &Head::default(), &[]).contains("found the cluster"));
    start(&alone, &Head::default(), &[1]).expect("it founds");
    let again = start(&alone, &Head::default(), &[]).expect("there is nobody else to reach");
    assert_eq!(again.membership.voters, nodes(&[1]));
}

#[test]
fn a_cluster_out_of_a_backup_is_founded_behind_it() {
    let head = Head {
        index: LogIndex::new(70),
        term: Term::new(4),
        time: LogTime::from_millis(900),
        ..Head::default()
    };
    let files = MemoryFiles::new();
    for _start in 0..2 {
        let restored = start(&files, &head, &[1, 2]).expect("it founds");
        assert_eq!((restored.purged_index, restored.purged_term), (head.index, head.term));
        assert_eq!(restored.applied, head.index);
        let [entry] = &restored.entries[..] else { panic!("one entry, not {restored:?}") };
        assert_eq!(
            (entry.index, entry.term, entry.time),
            (head.index.next(), head.term, head.time)
        );
        assert_eq!(restored.membership.voters, nodes(&[1, 2]));
    }
}

#[test]
fn a_directory_that_names_no_members_is_refused() {
    let files = MemoryFiles::new();
    let (mut wal, _) = Wal::open(files.clone(), WalOptions::default()).expect("it is empty");
    let (index, term) = (LogIndex::new(1), Term::new(1));
    let entry = Entry { index, term, time: LogTime::ZERO, payload: Payload::Noop };
    let append = Append {
        hard: HardState { term, ..HardState::default() },
        reset_to: None,
        truncate_from: None,
        entries: vec![entry],
        hard_mark: HardMark { term, vote: None },
        log_mark: LogMark { leader_term: term, index },
    };
    wal.append(&append).and_then(|()| wal.sync()).expect("memory takes it");
    drop(wal);
    let message = refusal(&files, &Head::default(), &[1, 2, 3]);
    assert!(message.contains("names no members"), "{message}");
}
