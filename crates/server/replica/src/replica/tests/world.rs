//! A cluster of replicas over a perfect network and disks, in virtual time.
//!
//! What a node's log would hold on disk is kept, so that a node can crash and come back.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use prost::Message as _;

use super::{disk::Disk, story::Story};
use crate::{
    calls::{Call, CallKind, Reply, stamps::SlotId},
    replica::{AppliedReport, Event, Installed, Jobs, Recovered, Replica, ReplicaConfig, WalJob},
};
use quorate_proto::{
    command::v1::{
        CancelAcquire, Command, Origin, Outcome, Reason, RegisterMember, command, outcome,
    },
    kv::v1::{PutRequest, RangeRequest},
    lock::v1::{AcquireRequest, Lock},
    session::v1::OpenSessionRequest,
};
use quorate_raft::{Config, Entry, Membership, Restored, RoleKind, SendSnapshot};
use quorate_state_machine::{
    Applied, Machine, MachineConfig, SnapshotLoader, SnapshotWriter, View, testing::MapStore,
};
use quorate_types::{Duration, Instant, LogTime, NodeId, SessionId, Term};

const STEP: Duration = Duration::from_millis(5);
/// Where the wall clock stands when the monotonic one starts.
pub(super) const EPOCH_MS: u64 = 1_700_000_000_000;

pub(super) struct Node {
    pub(super) replica: Replica,
    pub(super) machine: Machine,
    pub(super) inbox: VecDeque<Event>,
    /// What waits for the state machine.
    pub(super) unapplied: Vec<Entry>,
    pub(super) outcomes: BTreeMap<u64, Outcome>,
    pub(super) replies: BTreeMap<u64, Reply>,
    /// The calls whose callers have a response.
    pub(super) delivered: BTreeSet<u64>,
    pub(super) up: bool,
    /// This process's start.
    boot: u64,
    /// The calls without a waiting caller.
    pub(super) gone: BTreeSet<u64>,
    config: ReplicaConfig,
    disk: Disk,
}

pub(super) struct World {
    pub(super) now: Instant,
    pub(super) nodes: BTreeMap<NodeId, Node>,
    /// Pairs that cannot speak, in either direction.
    pub(super) cut: BTreeSet<(NodeId, NodeId)>,
    /// Pairs of which the first cannot pass requests on to the second.
    pub(super) deaf: BTreeSet<(NodeId, NodeId)>,
    /// Nodes whose state machine makes no progress.
    pub(super) paused_appliers: BTreeSet<NodeId>,
    pub(super) loses_appends: bool,
    /// Whether snapshots never end.
    pub(super) stalls: bool,
    /// What the last report of a leader has named as awaited snapshots.
    pub(super) awaited: BTreeSet<NodeId>,
    /// Whether forwarded requests are lost.
    pub(super) swallow: bool,
    /// How far wall clocks are off, in milliseconds.
    pub(super) clocks_ms: BTreeMap<NodeId, i64>,
    pub(super) sequence: u64,
    /// The recorded events, as text.
    pub(super) story: Story,
}

pub(super) fn n(id: u64) -> NodeId {
    NodeId::new(id)
}

impl World {
    pub(super) fn new() -> Self {
        Self::with(|_| {})
    }

    /// A cluster whose nodes keep about so many bytes of log.
    pub(super) fn keeping(retained_log_bytes: u64) -> Self {
        Self::with(|config| {
            config.retained_log_bytes = retained_log_bytes;
            config.persist_bytes = retained_log_bytes / 4;
        })
    }

    /// A cluster whose nodes are configured a little differently.
    pub(super) fn with(configure: impl Fn(&mut ReplicaConfig)) -> Self {
        let nodes = (1..=3).map(|id| (n(id), Node::new(id, &configure))).collect();
        Self {
            now: Instant::from_nanos(1),
            nodes,
            cut: BTreeSet::new(),
            deaf: BTreeSet::new(),
            paused_appliers: BTreeSet::new(),
            loses_appends: false,
            stalls: false,
            awaited: BTreeSet::new(),
            swallow: false,
            clocks_ms: BTreeMap::new(),
            sequence: 0,
            story: Story::new(),
        }
    }

    fn wall(&self, node: NodeId) -> LogTime {
        let off = self.clocks_ms.get(&node).copied().unwrap_or(0);
        let start = LogTime::from_millis(EPOCH_MS.saturating_add_signed(off));
        start.after(self.now.since(Instant::ZERO))
    }

    /// Lets time pass until something holds; fails after a minute of it.
    pub(super) fn until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) {
        let end = self.now.after(Duration::from_secs(60));
        while !holds(self) {
            assert!(self.now < end, "waited in vain until {what}");
            self.pass();
        }
    }

    pub(super) fn pass_for(&mut self, span: Duration) {
        let end = self.now.after(span);
        while self.now < end {
            self.pass();
        }
    }

    pub(super) fn pass(&mut self) {
        self.now = self.now.after(STEP);
        let now = self.now;
        self.story.at(now);
        for id in (1..=3).map(n) {
            let wall = self.wall(id);
            let node = self.nodes.get_mut(&id).expect("three nodes");
            if !node.up {
                node.inbox.clear();
                continue;
            }
            let events: Vec<Event> = node.inbox.drain(..).collect();
            let mut jobs = Jobs::default();
            let before = node.replica.status().clone();
            node.replica.handle(now, wall, events, &mut jobs);
            self.story.role(id, &before, node.replica.status());
            self.execute(id, jobs);
        }
    }

    fn execute(&mut self, id: NodeId, jobs: Jobs) {
        let node = self.nodes.get_mut(&id).expect("three nodes");
        for job in jobs.wal {
            match job {
                WalJob::Append(append) => {
                    self.story.written(id, &append);
                    node.disk.append(&append);
                    let (hard, log) = (append.hard_mark, append.log_mark);
                    node.inbox.push_back(Event::Persisted { hard, log });
                }
                WalJob::Purge(start) => node.disk.purge(start),
                WalJob::Wipe(_) => unreachable!("these tests erase nothing"),
            }
        }
        node.unapplied.extend(jobs.apply);
        if !node.unapplied.is_empty() && !self.paused_appliers.contains(&id) {
            let entries = core::mem::take(&mut node.unapplied);
            self.story.applied(&entries);
            let applied = node.machine.apply(&entries).expect("the store works");
            let report = node.report(id, applied, &mut self.story);
            node.inbox.push_back(Event::Applied(report));
        }
        if jobs.persist_state {
            let index = node.machine.head().index;
            node.inbox.push_back(Event::StatePersisted { index });
        }
        for (sequence, reply) in jobs.replies {
            self.story.replied(id, sequence, &reply);
            node.replies.insert(sequence, reply);
        }
        for (sequence, refusal, cancellation) in jobs.refused_waiters {
            if !node.gone.contains(&sequence) && node.delivered.insert(sequence) {
                let reply = Reply::Refused(refusal);
                self.story.replied(id, sequence, &reply);
                node.replies.insert(sequence, reply);
                node.inbox
                    .push_back(Event::Abandoned { sequence, cancellation: Some(cancellation) });
            }
        }
        self.awaited = jobs.awaited_snapshots.unwrap_or_else(|| self.awaited.clone());
        let stalls = self.stalls;
        for SendSnapshot { to, term } in jobs.snapshots.into_iter().filter(|_| !stalls) {
            self.send_snapshot(id, to, term);
        }
        for (to, message) in jobs.messages {
            if !(self.loses_appends && matches!(message, quorate_raft::Message::AppendRequest(_))) {
                self.deliver(id, to, Event::Message { from: id, message });
            }
        }
        for (to, request) in jobs.forwards {
            if self.swallow {
                continue;
            }
            let bytes = request.encoded_len();
            assert!(bytes < 2 << 20, "{bytes} bytes in one message to the leader");
            let event = Event::Forwarded { from: id, request: request.clone() };
            if !self.deaf.contains(&(id, to)) && self.deliver(id, to, event) {
                self.story.forwarded(id, to, &request);
            } else {
                let node = self.nodes.get_mut(&id).expect("three nodes");
                node.inbox.push_back(Event::NotForwarded { request });
            }
        }
        for (to, response) in jobs.answers {
            self.deliver(id, to, Event::Answered { from: id, response });
        }
    }

    fn deliver(&mut self, from: NodeId, to: NodeId, event: Event) -> bool {
        let cut = self.cut.contains(&(from, to)) || self.cut.contains(&(to, from));
        let node = self.nodes.get_mut(&to).expect("three nodes");
        let delivered = node.up && !cut;
        if delivered {
            node.inbox.push_back(event);
        }
        delivered
    }

    /// A snapshot arrives whole and at once, or not at all.
    fn send_snapshot(&mut self, from: NodeId, to: NodeId, term: Term) {
        let chunks = SnapshotWriter::new(self.nodes[&from].machine.store().snapshot());
        let cut = self.cut.contains(&(from, to)) || self.cut.contains(&(to, from));
        let target = self.nodes.get_mut(&to).expect("three nodes");
        let mut installed = None;
        if target.up && !cut {
            let store = Arc::new(MapStore::default());
            let mut loader = SnapshotLoader::new(store.as_ref());
            for chunk in chunks {
                loader.feed(&chunk.expect("the store works")).expect("it was just written");
            }
            let head = loader.finish().expect("it was just written");
            installed = Some(head.index);
            self.story.note(format!("{from:?} sends {to:?} a snapshot of {:?}", head.index));
            if head.index > target.machine.head().index {
                target.machine = Machine::open(store, machine_config()).expect("it opens");
                let event = Event::Installed(target.installed(from, term));
                target.inbox.push_back(event);
            }
        }
        let node = self.nodes.get_mut(&from).expect("three nodes");
        node.inbox.push_back(Event::SnapshotSent { peer: to, installed });
    }

    /// The process ends. Callers that wait for its calls get no response.
    pub(super) fn crash(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).expect("three nodes");
        node.up = false;
        node.inbox.clear();
    }

    /// Another process starts on the same disk, or on an empty one that was put in its place.
    pub(super) fn restart(&mut self, id: NodeId, wiped: bool) {
        let now = self.now;
        let node = self.nodes.get_mut(&id).expect("three nodes");
        if wiped {
            let fresh = Node::new(id.value(), |_| {});
            node.machine = fresh.machine;
            node.disk = Disk::default();
            let incarnation = uuid::Uuid::from_u128(u128::from(200 + id.value()));
            node.config.member.incarnation = incarnation.to_string();
        }
        node.boot += 10;
        node.unapplied.clear();
        node.config.boot = node.boot;
        node.disk.connect(&node.machine);
        let recovered = node.recovered();
        node.replica = Replica::new(node.config.clone(), recovered, now);
        node.up = true;
    }

    pub(super) fn leader(&self) -> Option<NodeId> {
        let leads = |node: &Node| node.up && node.replica.status().role == RoleKind::Leader;
        let mut leaders = self.nodes.iter().filter(|(_, node)| leads(node));
        leaders.next_back().map(|(&id, _)| id)
    }

    pub(super) fn wait_for_leader(&mut self) -> NodeId {
        self.until("a leader is elected", |world| {
            world.leader().is_some_and(|id| world.nodes[&id].replica.status().leader_ready)
        });
        self.leader().expect("just seen")
    }

    /// Waits until this node leads, the cluster is founded, all nodes are registered, and no
    /// message is in flight.
    pub(super) fn wait_until_led_by(&mut self, wanted: NodeId) {
        let leader = self.wait_for_leader();
        if leader != wanted {
            self.call(leader, CallKind::Transfer { target: Some(wanted) });
        }
        self.until("it leads, and all are registered", |world| {
            let node = &world.nodes[&wanted];
            let view = View::new(node.machine.store().snapshot());
            let registered = view.members().is_ok_and(|members| members.len() == 3);
            registered && node.replica.status().leader_ready
        });
        self.pass_for(Duration::from_millis(500));
    }

    pub(super) fn call(&mut self, on: NodeId, kind: CallKind) -> u64 {
        self.sequence += 1;
        let (sequence, slot) = (self.sequence, SlotId::NONE);
        let call = Call { sequence, deadline: Instant::FAR, slot, kind };
        self.nodes.get_mut(&on).expect("three nodes").inbox.push_back(Event::Call(call));
        self.sequence
    }

    pub(super) fn propose(&mut self, on: NodeId, op: command::Op) -> u64 {
        let origin = self.origin(on, self.sequence + 1);
        let cancellation = quorate_state_machine::cancellation(&op, origin).map(Box::new);
        let command =
            Command { version: 1, origin: Some(origin), op: Some(op), ..Default::default() }
                .encode_to_vec();
        self.call(on, CallKind::Propose { command: command.into(), cancellation })
    }

    fn origin(&self, on: NodeId, sequence: u64) -> Origin {
        Origin { node_id: on.value(), boot: self.nodes[&on].boot, sequence }
    }

    /// The report that the caller of an acquire is gone.
    pub(super) fn abandoned(&self, on: NodeId, sequence: u64, lock: &str) -> Event {
        let attachment = Some(self.origin(on, sequence));
        let cancel = CancelAcquire { name: lock.to_owned(), attachment };
        let cancellation = Some(Box::new(command::Op::CancelAcquire(cancel)));
        Event::Abandoned { sequence, cancellation }
    }

    pub(super) fn outcome(&mut self, on: NodeId, sequence: u64) -> outcome::Result {
        self.until("a call has its outcome", |world| {
            world.nodes[&on].outcomes.contains_key(&sequence)
        });
        let outcome = self.nodes.get_mut(&on).and_then(|node| node.outcomes.remove(&sequence));
        outcome.and_then(|outcome| outcome.result).expect("an outcome has a result")
    }

    /// Acquires the lock `l` and waits for its token.
    pub(super) fn granted(&mut self, on: NodeId) -> u64 {
        let sequence = self.propose(on, acquire("l"));
        let outcome::Result::Acquire(grant) = self.outcome(on, sequence) else {
            panic!("not granted");
        };
        grant.fencing_token
    }

    /// Opens a session that lives for two seconds.
    pub(super) fn session(&mut self, on: NodeId) -> SessionId {
        let ttl = Some(prost_types::Duration { seconds: 2, nanos: 0 });
        let open = OpenSessionRequest { ttl, ..OpenSessionRequest::default() };
        let sequence = self.propose(on, command::Op::OpenSession(open));
        let outcome::Result::OpenSession(opened) = self.outcome(on, sequence) else {
            panic!("no session");
        };
        SessionId::new(opened.session_id)
    }

    /// The lock `l` as a node knows it.
    pub(super) fn lock(&self, on: NodeId) -> Lock {
        let view = View::new(self.nodes[&on].machine.store().snapshot());
        view.lock("l").expect("the store works").lock.expect("a lock is described")
    }

    pub(super) fn input(&mut self, node: NodeId, event: Event) {
        self.nodes.get_mut(&node).expect("three nodes").inbox.push_back(event);
    }

    pub(super) fn value(&self, on: NodeId, key: &'static str) -> Option<Bytes> {
        let view = View::new(self.nodes[&on].machine.store().snapshot());
        let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
        let range = view.range(&request).expect("a plain range");
        range.kvs.first().map(|kv| kv.value.clone())
    }

    pub(super) fn others(&self, than: NodeId) -> [NodeId; 2] {
        let others: Vec<NodeId> = self.nodes.keys().copied().filter(|&id| id != than).collect();
        others.try_into().expect("three nodes")
    }
}

impl Node {
    fn new(id: u64, configure: impl Fn(&mut ReplicaConfig)) -> Self {
        let mut config = ReplicaConfig {
            raft: Config { id: n(id), seed: id, ..Config::default() },
            boot: id,
            support: crate::Support::capped_at(0),
            leader_timeout: Duration::from_secs(2),
            clock_jump_delay: Duration::from_secs(3_600),
            retained_log_bytes: 1 << 20,
            persist_bytes: 1 << 18,
            stored_log_bytes: None,
            repair: Default::default(),
            new_cluster_id: uuid::Uuid::from_u128(u128::from(id)).to_string(),
            member: RegisterMember {
                node_id: id,
                incarnation: uuid::Uuid::from_u128(u128::from(100 + id)).to_string(),
                ..RegisterMember::default()
            },
        };
        configure(&mut config);
        let recovered = Recovered {
            raft: Restored { membership: founders(), ..Restored::default() },
            roster: Arc::default(),
            sessions: Vec::new(),
            founded: false,
            registered: false,
            next_timer: None,
            feature_level: 0,
            time_offset: Duration::ZERO,
        };
        let store = Arc::new(MapStore::default());
        Self {
            replica: Replica::new(config.clone(), recovered, Instant::from_nanos(1)),
            machine: Machine::open(store, machine_config()).expect("an empty store"),
            inbox: VecDeque::new(),
            outcomes: BTreeMap::new(),
            unapplied: Vec::new(),
            replies: BTreeMap::new(),
            delivered: BTreeSet::new(),
            up: true,
            boot: id,
            gone: BTreeSet::new(),
            config,
            disk: Disk::default(),
        }
    }

    /// What a process finds on this disk.
    fn recovered(&self) -> Recovered {
        let view = View::new(self.machine.store().snapshot());
        let Disk { hard, start, entries } = self.disk.clone();
        let raft = Restored {
            hard,
            purged_index: start.index,
            purged_term: start.term,
            last_time: start.time,
            stored: quorate_raft::Stored::default(),
            entries,
            applied: self.machine.head().index,
            membership: founders(),
            restarted: false,
        };
        Recovered {
            raft,
            roster: Arc::default(),
            sessions: view.sessions().expect("the store works"),
            founded: self.is_founded(),
            registered: self.is_registered(),
            next_timer: self.machine.next_timer(),
            feature_level: self.machine.feature_level(),
            time_offset: self.machine.head().time_offset,
        }
    }

    /// The applier's report of the snapshot that it has just installed.
    pub(super) fn installed(&self, from: NodeId, term: Term) -> Installed {
        let head = self.machine.head().clone();
        let view = View::new(self.machine.store().snapshot());
        let own = NodeId::new(self.config.member.node_id);
        Installed {
            from,
            term,
            index: head.index,
            last_term: head.term,
            time: head.time,
            membership: founders(),
            roster: Arc::default(),
            sessions: view.sessions().expect("the store works"),
            waiting: view.waiting_calls(own, self.boot).expect("the store works"),
            founded: self.is_founded(),
            registered: self.is_registered(),
            next_timer: self.machine.next_timer(),
            feature_level: self.machine.feature_level(),
            time_offset: self.machine.head().time_offset,
        }
    }

    fn is_founded(&self) -> bool {
        let view = View::new(self.machine.store().snapshot());
        view.cluster_id().expect("the store works").is_some()
    }

    fn is_registered(&self) -> bool {
        let view = View::new(self.machine.store().snapshot());
        let members = view.members().expect("the store works");
        let own = &self.config.member;
        members
            .iter()
            .any(|member| (member.node_id, &member.incarnation) == (own.node_id, &own.incarnation))
    }

    fn report(&mut self, id: NodeId, applied: Applied, story: &mut Story) -> AppliedReport {
        let boot = self.boot;
        let ours = |origin: &Origin| origin.node_id == id.value() && origin.boot == boot;
        let mut report = AppliedReport {
            index: applied.head.index,
            term: applied.head.term,
            sessions: applied.sessions,
            next_timer: applied.next_timer,
            feature_level: applied.feature_level,
            timers_left: applied.next_timer.is_some_and(|timer| timer <= applied.head.time),
            time_offset: applied.head.time_offset,
            founded: self.is_founded(),
            registered: self.is_registered(),
            ..AppliedReport::default()
        };
        for (origin, outcome) in applied.outcomes.into_iter().filter(|(origin, _)| ours(origin)) {
            report.completed.push(origin.sequence);
            if self.gone.contains(&origin.sequence) {
                let cancellation = quorate_state_machine::revocation(&outcome, origin);
                report.undelivered.extend(cancellation.map(|op| (origin.sequence, op)));
                continue;
            }
            story.answered(id, origin.sequence, &outcome);
            // A refused registration is the end (rule 20).
            self.up &= !is_wrong_identity(&outcome);
            self.delivered.insert(origin.sequence);
            let again = self.outcomes.insert(origin.sequence, outcome);
            assert!(again.is_none(), "call {} was answered twice", origin.sequence);
        }
        let parked = applied.parked.into_iter().filter(|(origin, _)| ours(origin));
        report.parked = parked.map(|(origin, session)| (origin.sequence, session)).collect();
        report
    }
}

fn founders() -> Membership {
    Membership::of((1..=3).map(n))
}

fn is_wrong_identity(outcome: &Outcome) -> bool {
    matches!(&outcome.result, Some(outcome::Result::Refusal(refusal))
        if refusal.reason() == Reason::WrongIdentity)
}

pub(super) fn put(key: &'static str, value: &'static str) -> command::Op {
    command::Op::Put(PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() })
}

pub(super) fn acquire(name: &str) -> command::Op {
    let ttl = Some(prost_types::Duration { seconds: 5, nanos: 0 });
    command::Op::Acquire(AcquireRequest { name: name.into(), ttl, ..AcquireRequest::default() })
}

/// The replica decides whether the level for tests is used.
pub(super) fn machine_config() -> MachineConfig {
    MachineConfig { supported_level: quorate_state_machine::TEST_LEVEL, ..MachineConfig::default() }
}
