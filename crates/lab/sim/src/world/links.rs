//! The links between the simulated nodes: connections, faults, and packets in transit.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use quorate_proto::raft::v1::{ForwardRequest, ForwardResponse, RepairRequest};
use quorate_raft::Message;
use quorate_types::{Duration, Instant, LogIndex, Rng, Term};

/// The content of a packet.
#[derive(Clone, Debug)]
pub(super) enum Cargo {
    Message(Message),
    Forward(ForwardRequest),
    Answer(ForwardResponse),
    Snapshot(Transfer),
    /// The result of a snapshot transfer, from its receiver to its sender.
    SnapshotDone(Option<LogIndex>),
    Repair(RepairRequest),
}

impl Cargo {
    /// Whether it can be lost, duplicated and reordered, unlike data on a stream.
    pub(super) const fn is_loose(&self) -> bool {
        matches!(self, Self::Message(_) | Self::Repair(_))
    }
}

/// A snapshot in transit.
#[derive(Clone, Debug)]
pub(super) struct Transfer {
    pub(super) from: usize,
    pub(super) term: Term,
    pub(super) index: LogIndex,
    pub(super) last_term: Term,
    /// Whether the receiver has asked for it, to replace a damaged state.
    pub(super) is_repair: bool,
    pub(super) chunks: Vec<Bytes>,
}

/// A packet in transit.
#[derive(Clone, Debug)]
pub(super) struct Packet {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) cargo: Cargo,
    /// The number of the connection to which it belongs.
    pub(super) epoch: u64,
    /// The numbers of both processes.
    pub(super) boots: (u64, u64),
}

/// The links.
#[derive(Debug)]
pub(super) struct Net {
    /// The lowest and the highest latency without faults.
    pub(super) latency_us: (u64, u64),
    pub(super) rngs: BTreeMap<(usize, usize), Rng>,
    /// The number of active faults that cut each direction.
    pub(super) cut: BTreeMap<(usize, usize), u32>,
    pub(super) pairs: BTreeMap<(usize, usize), Pair>,
    /// The arrival time of the last packet on each lane.
    pub(super) lanes: BTreeMap<(usize, usize, Lane), Instant>,
    /// When each stream can send again.
    pub(super) held: BTreeMap<(usize, usize, Lane), Instant>,
    pub(super) forwards: BTreeMap<(usize, usize), Stream>,
    /// Random durations for which a stream is busy with a message.
    pub(super) busy_rng: Rng,
    /// The active snapshot transfers, as sender and receiver.
    pub(super) transfers: BTreeSet<(usize, usize)>,
    /// The probability of each active fault in percent, as in `duplicate` and `reorder`.
    pub(super) loss: Vec<u64>,
    pub(super) duplicate: Vec<u64>,
    pub(super) reorder: Vec<u64>,
    /// The longest delay that each active fault adds.
    pub(super) delay_ms: Vec<u64>,
}

/// A stream of forwards to a leader.
#[derive(Debug, Default)]
pub(super) struct Stream {
    pub(super) busy_until: Instant,
    /// The queued requests, each with the number of its connection.
    pub(super) waiting: Vec<(u64, ForwardRequest)>,
}

/// A connection between two nodes, the lower first.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pair {
    pub(super) up: bool,
    /// Incremented each time that it closes.
    pub(super) epoch: u64,
}

pub(super) fn pair(a: usize, b: usize) -> (usize, usize) {
    (a.min(b), a.max(b))
}

impl Net {
    pub(super) fn new(nodes: u64, latency_us: (u64, u64), rng: &Rng) -> Self {
        let nodes = usize::try_from(nodes).expect("a few nodes");
        let links = (0..nodes).flat_map(|a| (0..nodes).map(move |b| (a, b)));
        let links: Vec<_> = links.filter(|(a, b)| a != b).collect();
        let rngs = links.iter().map(|&(a, b)| ((a, b), rng.stream(&format!("link {a} {b}"))));
        Self {
            latency_us,
            rngs: rngs.collect(),
            cut: BTreeMap::new(),
            pairs: links.iter().map(|&(a, b)| (pair(a, b), Pair::default())).collect(),
            lanes: BTreeMap::new(),
            held: BTreeMap::new(),
            forwards: BTreeMap::new(),
            busy_rng: rng.stream("busy streams"),
            transfers: BTreeSet::new(),
            loss: Vec::new(),
            duplicate: Vec::new(),
            reorder: Vec::new(),
            delay_ms: Vec::new(),
        }
    }

    pub(super) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut.get(&(from, to)).is_some_and(|cuts| *cuts > 0)
    }

    pub(super) fn link(&self, a: usize, b: usize) -> Pair {
        self.pairs.get(&pair(a, b)).copied().unwrap_or_default()
    }

    /// Whether a random fault with this probability in percent occurs.
    pub(super) fn strikes(
        &mut self,
        from: usize,
        to: usize,
        which: fn(&Self) -> &Vec<u64>,
    ) -> bool {
        let percents = which(self).clone();
        let rng = self.rngs.get_mut(&(from, to)).expect("a link");
        percents.iter().any(|percent| rng.below(100) < *percent)
    }

    pub(super) fn latency(&mut self, from: usize, to: usize) -> Duration {
        let (least, most) = self.latency_us;
        let delays = self.delay_ms.clone();
        let rng = self.rngs.get_mut(&(from, to)).expect("a link");
        let extra: u64 = delays.iter().map(|up_to| rng.below(up_to * 1_000 + 1)).sum();
        Duration::from_micros(least + rng.below(most - least + 1) + extra)
    }
}

/// A class of packets that keep their order on a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    Control,
    Append,
    Forward,
    Answer,
    Snapshot,
    Repair,
}

pub(super) fn lane(cargo: &Cargo) -> Lane {
    match cargo {
        Cargo::Message(Message::AppendRequest(_) | Message::AppendResponse(_)) => Lane::Append,
        Cargo::Message(_) => Lane::Control,
        Cargo::Forward(_) => Lane::Forward,
        Cargo::Answer(_) => Lane::Answer,
        Cargo::Snapshot(_) | Cargo::SnapshotDone(_) => Lane::Snapshot,
        Cargo::Repair(_) => Lane::Repair,
    }
}
