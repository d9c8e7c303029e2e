//! Calls wait, are sent, doubted, parked and overtaken.

use super::*;

fn propose(sequence: u64) -> Call {
    let kind = CallKind::Propose { command: Bytes::new(), cancellation: None };
    Call { sequence, deadline: Instant::FAR, slot: SlotId::NONE, kind }
}

fn calls() -> Calls {
    let (leader, deadline_margin) = (Duration::from_millis(10), Duration::from_millis(2));
    Calls::of(0, CallTimeouts { leader, deadline_margin })
}

fn at(millis: u64) -> Instant {
    Instant::ZERO.after(Duration::from_millis(millis))
}

#[test]
fn a_proposal_of_an_older_term_is_proposed_anew_once_a_later_term_is_applied() {
    let mut calls = calls();
    calls.insert(at(1), propose(1));
    calls.sent(1, NodeId::new(2), Term::new(3));
    calls.requeue_older_terms(at(2), Term::new(3));
    assert!(!calls.any_queued());
    calls.requeue_older_terms(at(2), Term::new(4));
    assert_eq!(calls.queued(), [1]);
}

#[test]
fn a_broken_way_repeats_reads_and_leaves_proposals_alone() {
    let mut calls = calls();
    calls.insert(at(1), propose(1));
    calls.insert(at(1), Call { kind: CallKind::Read, ..propose(2) });
    calls.sent(1, NodeId::new(2), Term::new(3));
    calls.sent(2, NodeId::new(2), Term::new(3));
    calls.leader_lost(at(2), |leader, _| leader == NodeId::new(2));
    assert_eq!(calls.queued(), [2]);
}

#[test]
fn a_late_answer_to_an_earlier_attempt_says_nothing_of_the_later_one() {
    let mut calls = calls();
    calls.insert(at(1), propose(1));
    calls.sent(1, NodeId::new(2), Term::new(3));
    assert!(calls.awaits(1, NodeId::new(2), Term::new(3)));
    calls.requeue_older_terms(at(2), Term::new(4));
    assert!(!calls.awaits(1, NodeId::new(2), Term::new(3)), "it waits");
    calls.sent(1, NodeId::new(2), Term::new(5));
    assert!(!calls.awaits(1, NodeId::new(2), Term::new(3)), "an answer to the first attempt");
    calls.park(1, SessionId::new(7), at(9));
    assert!(!calls.awaits(1, NodeId::new(2), Term::new(5)), "it is carried out");
    calls.requeue(at(3), 1);
    assert!(!calls.any_queued(), "and stays so");
}

#[test]
fn what_was_not_accepted_when_the_way_broke_is_unknown_after_a_while() {
    let mut calls = calls();
    let doubtful = |calls: &mut Calls, now| {
        let calls = calls.take_uncertain(now);
        calls.iter().map(|call| call.sequence).collect::<Vec<_>>()
    };
    for sequence in [1, 2, 3] {
        calls.insert(at(1), propose(sequence));
        calls.sent(sequence, NodeId::new(2), Term::new(3));
    }
    calls.accepted(1);
    calls.mark_uncertain(at(2), NodeId::new(2));
    calls.accepted(2);
    assert_eq!(doubtful(&mut calls, at(11)), [0; 0]);
    assert_eq!(doubtful(&mut calls, at(12)), [3]);
}

#[test]
fn a_queued_call_is_late_at_its_deadline() {
    let mut calls = calls();
    calls.insert(at(0), Call { deadline: at(5), ..propose(1) });
    calls.insert(at(0), propose(2));
    assert!(calls.take_late(at(4)).is_empty());
    let late: Vec<u64> = calls.take_late(at(5)).iter().map(|call| call.sequence).collect();
    assert_eq!(late, [1]);
    assert_eq!(calls.queued(), [2]);
}

#[test]
fn a_call_without_a_leader_is_refused_after_the_timeout_or_shortly_before_its_deadline() {
    let mut calls = calls();
    calls.insert(at(0), propose(1));
    calls.insert(at(0), Call { deadline: at(7), ..propose(2) });
    let late = |calls: &mut Calls, now| {
        let late = calls.take_expired(now);
        late.iter().map(|call| call.sequence).collect::<Vec<_>>()
    };
    assert_eq!(late(&mut calls, at(4)), [0; 0]);
    assert_eq!(late(&mut calls, at(5)), [2]);
    assert_eq!(late(&mut calls, at(10)), [1]);
    assert!(calls.calls.is_empty());
}

#[test]
fn parked_sessions_are_renewed_in_their_interval() {
    let mut calls = calls();
    calls.insert(at(0), propose(1));
    calls.park(1, SessionId::new(7), at(3));
    calls.park(9, SessionId::new(8), at(3));
    assert_eq!(calls.next_renewal(), at(3));
    assert_eq!(calls.renewals(at(2), Duration::from_millis(3)), []);
    assert_eq!(calls.renewals(at(3), Duration::from_millis(3)), [SessionId::new(7)]);
    assert_eq!(calls.next_renewal(), at(6));
    calls.requeue_older_terms(at(7), Term::new(99));
    assert!(!calls.any_queued(), "a parked call stands in the state");
}

#[test]
fn a_turn_looks_at_no_parked_call() {
    let mut calls = calls();
    for sequence in 1..=1_000 {
        calls.insert(at(0), propose(sequence));
        calls.sent(sequence, NodeId::new(2), Term::new(3));
        calls.park(sequence, SessionId::new(sequence), at(100));
    }
    calls.insert(at(0), propose(1_001));
    calls.sent(1_001, NodeId::new(2), Term::new(3));
    calls.mark_uncertain(at(1), NodeId::new(2));
    let CallIndexes { queue, proposed, uncertain, .. } = &calls.indexes;
    assert_eq!((queue.len(), proposed.len(), uncertain.len()), (0, 1, 1));
    assert_eq!(calls.take_uncertain(at(11)).len(), 1);
    let CallIndexes { queue, proposed, uncertain, parked } = &calls.indexes;
    assert_eq!((queue.len(), proposed.len(), uncertain.len()), (0, 0, 0));
    assert_eq!(parked.len(), 1_000);
}

#[test]
fn a_waiter_whose_place_a_snapshot_holds_keeps_waiting() {
    let mut calls = calls();
    for sequence in 1..=4 {
        calls.insert(at(0), propose(sequence));
    }
    for sequence in [1, 2, 3] {
        calls.sent(sequence, NodeId::new(2), Term::new(3));
    }
    calls.park(1, SessionId::new(7), at(3));
    let waiting = [(1, SessionId::new(7)), (2, SessionId::new(8)), (9, SessionId::new(9))];
    let lost = calls.overtaken(&waiting, at(5));
    assert_eq!(lost.iter().map(|call| call.sequence).collect::<Vec<_>>(), [3]);
    assert_eq!(calls.queued(), [4], "what was not sent is not affected");
    let due = calls.renewals(at(5), Duration::from_millis(3));
    assert_eq!(due, [SessionId::new(7), SessionId::new(8)]);
}
