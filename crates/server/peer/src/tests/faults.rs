//! Tests of injected faults over real connections: messages are lost, delayed or duplicated, links
//! are cut, and the faults end.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::*;
use crate::faults::{Flow, Kind, MessagePath, Probability, Rule};

const LONG: Duration = Duration::from_secs(60);

pub(super) fn rule(peer: NodeId, flow: Flow, kinds: &[Kind]) -> Rule {
    Rule {
        peer,
        flow,
        kinds: kinds.iter().copied().collect::<BTreeSet<_>>(),
        drop: Probability::default(),
        delay: Duration::ZERO,
        jitter: Duration::ZERO,
        duplicate: Probability::default(),
        reorder: Probability::default(),
        cut: false,
        seed: 3,
    }
}

fn all() -> Probability {
    Probability::of(1.0).expect("it is a share")
}

fn heartbeat(round: u64) -> Message {
    Message::Heartbeat(Heartbeat {
        term: TERM,
        commit: LogIndex::new(3),
        round,
        ..Default::default()
    })
}

fn forward(sequence: u64) -> ForwardRequest {
    ForwardRequest { reads: vec![ReadIndex { sequence, term: 1 }], ..Default::default() }
}

async fn lab_pair() -> (Node, Node) {
    let (one, mut two) = pair_with(|| Some(Arc::default())).await;
    one.append_lane_stands(&mut two).await;
    (one, two)
}

impl Node {
    fn lab(&self) -> &LinkLab {
        self.transport.shared.options.lab.as_deref().expect("it was given one")
    }

    fn breaks(&self, rule: Rule, lease: Duration) -> u64 {
        assert_eq!(rule.check(), Ok(()));
        self.lab().add(rule, lease).expect("there is room")
    }

    /// The reads of the next forwarded message.
    async fn forwarded_reads(&mut self) -> Vec<u64> {
        self.wait("forward", |event| match event {
            Event::Forwarded(_, request) => {
                Some(request.reads.iter().map(|read| read.sequence).collect())
            }
            _ => None,
        })
        .await
    }
}

#[tokio::test]
async fn a_lost_kind_vanishes_in_its_direction_only() {
    for at_the_sender in [true, false] {
        let (mut one, mut two) = lab_pair().await;
        let (lossy, path) = match at_the_sender {
            true => (&one, MessagePath::to(TWO, Kind::Heartbeat)),
            false => (&two, MessagePath::from(ONE, Kind::Heartbeat)),
        };
        lossy.breaks(Rule { drop: all(), ..rule(path.peer, path.flow, &[path.kind]) }, LONG);
        until("loss", || {
            // On a busy machine, one may be lost before it gets this far.
            one.transport.send(TWO, heartbeat(1));
            let lossy = if at_the_sender { &one } else { &two };
            lossy.lab().counts().get(&path).is_some_and(|counts| counts.dropped > 0)
        })
        .await;
        one.transport.send(TWO, append(5));
        assert_eq!(two.message().await, (ONE, append(5)));
        two.transport.send(ONE, heartbeat(2));
        assert_eq!(one.message().await, (TWO, heartbeat(2)));
    }
}

#[tokio::test]
async fn late_messages_arrive_in_their_order_and_forwards_once() {
    let (one, mut two) = lab_pair().await;
    let (delay, jitter) = (Duration::from_millis(5), Duration::from_millis(20));
    let slow = Rule { delay, jitter, duplicate: all(), ..rule(TWO, Flow::To, &[]) };
    until("forward lane", || one.transport.forward(TWO, forward(0))).await;
    assert_eq!(two.forwarded_reads().await, [0]);
    one.breaks(slow, LONG);
    let sent: Vec<u64> = (1..=50).collect();
    for sequence in &sent {
        assert!(one.transport.forward(TWO, forward(*sequence)));
    }
    let mut arrived = Vec::new();
    while arrived.len() < sent.len() {
        // Waiting reads are sent together, in order.
        arrived.append(&mut two.forwarded_reads().await);
    }
    assert_eq!(arrived, sent);
    let counts = one.lab().counts()[&MessagePath::to(TWO, Kind::Forward)];
    assert_eq!((counts.delayed, counts.duplicated), (50, 0));
}

#[tokio::test]
async fn messages_of_raft_come_twice() {
    let (one, mut two) = lab_pair().await;
    one.breaks(Rule { duplicate: all(), ..rule(TWO, Flow::To, &[Kind::Append]) }, LONG);
    one.transport.send(TWO, append(1));
    assert_eq!(two.message().await, (ONE, append(1)));
    assert_eq!(two.message().await, (ONE, append(1)));
    assert_eq!(one.lab().counts()[&MessagePath::to(TWO, Kind::Append)].duplicated, 1);
}

#[tokio::test]
async fn messages_of_raft_overtake_each_other_and_none_is_lost() {
    let (one, mut two) = lab_pair().await;
    let half = Probability::of(0.5).expect("it is a share");
    two.breaks(Rule { reorder: half, ..rule(ONE, Flow::From, &[Kind::Append]) }, LONG);
    let sent: Vec<u64> = (1..=100).collect();
    for round in &sent {
        one.transport.send(TWO, append(*round));
    }
    let mut arrived = Vec::new();
    for _ in &sent {
        let (_, Message::AppendRequest(append)) = two.message().await else {
            panic!("another message arrived");
        };
        arrived.push(append.round);
    }
    assert_ne!(arrived, sent, "nothing was overtaken");
    arrived.sort_unstable();
    assert_eq!(arrived, sent);
    assert!(two.lab().counts()[&MessagePath::from(ONE, Kind::Append)].reordered > 0);
}

#[tokio::test]
async fn votes_are_lost_at_either_end() {
    let (one, mut two) = lab_pair().await;
    let request = VoteRequest {
        committed: Default::default(),
        term: TERM,
        last_index: LogIndex::ZERO,
        last_term: Term::ZERO,
        pre_vote: true,
        leader_lost: false,
        transfer: false,
        call: 0,
    };
    let ask = || one.transport.send(TWO, Message::VoteRequest(request.clone()));
    let lost = Rule { drop: all(), ..rule(TWO, Flow::To, &[Kind::Vote]) };
    let number = one.breaks(lost, LONG);
    ask();
    assert_eq!(one.lab().counts()[&MessagePath::to(TWO, Kind::Vote)].dropped, 1);
    one.lab().clear(&[number]);
    two.breaks(Rule { drop: all(), ..rule(ONE, Flow::From, &[Kind::Vote]) }, LONG);
    ask();
    until("loss", || two.lab().counts().contains_key(&MessagePath::from(ONE, Kind::Vote))).await;
    assert!(two.nothing_arrived());
}

#[tokio::test]
async fn a_cut_breaks_what_stands_and_ends_with_its_lease() {
    let (mut one, mut two) = lab_pair().await;
    let number = one.breaks(Rule { cut: true, ..rule(TWO, Flow::To, &[]) }, LONG);
    one.disconnected(TWO).await;
    assert!(
        !one.transport.shared.link(TWO).expect("they are peers").heartbeats.offer(heartbeat(1))
    );
    two.transport.send(ONE, heartbeat(2));
    assert_eq!(one.message().await, (TWO, heartbeat(2)), "the other way is whole");
    one.lab().clear(&[number]);
    one.connected(TWO).await;

    two.breaks(Rule { cut: true, ..rule(ONE, Flow::From, &[]) }, Duration::from_secs(2));
    one.disconnected(TWO).await;
    one.connected(TWO).await;
    one.append_lane_stands(&mut two).await;
    assert!(one.lab().counts()[&MessagePath::to(TWO, Kind::Control)].cut > 0);
    assert!(two.lab().counts()[&MessagePath::from(ONE, Kind::Control)].cut > 0);
}

#[tokio::test]
async fn a_lost_chunk_fails_a_snapshot_and_a_late_answer_does_not() {
    let (mut one, two) = lab_pair().await;
    let lost = one.breaks(Rule { drop: all(), ..rule(TWO, Flow::To, &[Kind::Snapshot]) }, LONG);
    let late = Duration::from_millis(10);
    two.breaks(Rule { delay: late, ..rule(ONE, Flow::To, &[Kind::SnapshotReply]) }, LONG);
    let (made, chunks) = std::sync::mpsc::channel::<Bytes>();
    one.transport.send_snapshot(TWO, snapshots::source(50, chunks));
    // The next chunk is read ahead, because the sender must know which one is the last.
    made.send(Bytes::from_static(b"lost")).expect("it is accepted");
    made.send(Bytes::from_static(b"kept")).expect("it is accepted");
    let path = MessagePath::to(TWO, Kind::Snapshot);
    until("loss", || one.lab().counts().get(&path).is_some_and(|c| c.dropped >= 1)).await;
    one.lab().clear(&[lost]);
    drop(made);
    assert_eq!(snapshots::snapshot_end(&mut one).await, None);
    one.transport.send_snapshot(TWO, snapshots::source(50, ["lost", "kept"].map(Bytes::from)));
    assert_eq!(snapshots::snapshot_end(&mut one).await, Some(LogIndex::new(50)));
    let (_, content) =
        two.recorder.snapshots.lock().expect("not poisoned").pop().expect("one snapshot");
    assert_eq!(content, b"lostkept");
    assert!(two.lab().counts()[&MessagePath::to(ONE, Kind::SnapshotReply)].delayed > 0);
}
