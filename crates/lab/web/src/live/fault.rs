//! Requests for faults, the rules in the nodes that carry them out, and their descriptions.

use std::{collections::BTreeSet, time::Duration};

use serde::Deserialize;

use quorate_proto::{
    cluster::v1::ObserveResponse,
    lab::v1::{Direction, LinkFault, MessageKind, NodeFault},
};
use quorate_timeline::Fault;

/// The limits of the lab service, in milliseconds.
const LEASE_MS_MAX: u64 = 600_000;
const DELAY_MS_MAX: i64 = 60_000;
const OFFSET_MS_MAX: u64 = 86_400_000;

/// Why a request to a lab failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request is wrong, or not possible in this cluster.
    #[error("{0}")]
    Invalid(String),
    /// There is no such fault, or no lab.
    #[error("{0}")]
    NotFound(String),
    /// The fault could not be carried out now.
    #[error("{0}")]
    Failed(String),
}

/// A request for a fault, such as `{"kind":"cut","from":1,"to":2,"for_ms":10000}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct FaultRequest {
    /// What happens.
    #[serde(flatten)]
    pub kind: FaultKind,
    /// Its duration in milliseconds, from 1 to 600,000.
    pub for_ms: u64,
}

/// The kinds of faults. `node`, `from` and `to` are ids of members; `ms` is in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[expect(missing_docs, reason = "the fields have the same meaning in all variants")]
pub enum FaultKind {
    /// Kills the process, and starts it again at the end.
    Kill { node: u64 },
    /// Stops the process, and resumes it at the end.
    Pause { node: u64 },
    /// Kills the process, and starts it again within half a second.
    Restart { node: u64 },
    /// Drops all messages between the node and its peers. Clients still reach it.
    Isolate { node: u64 },
    /// Delays each sync of the log, by at most a minute.
    SlowDisk { node: u64, ms: i64 },
    /// Offsets the wall clock, by at most a day in either direction.
    Clock { node: u64, ms: i64 },
    /// Drops all messages in one direction.
    Cut { from: u64, to: u64 },
    /// Delays all messages in one direction, by at most a minute.
    Delay { from: u64, to: u64, ms: i64 },
}

impl FaultRequest {
    pub(super) fn check(self, members: &BTreeSet<u64>) -> Result<(), Error> {
        let stranger = self.kind.nodes().into_iter().find(|node| !members.contains(node));
        Err(Error::Invalid(match (self.kind, stranger) {
            _ if !(1..=LEASE_MS_MAX).contains(&self.for_ms) => {
                format!("for_ms must be between 1 and {LEASE_MS_MAX}")
            }
            (_, Some(node)) => format!("there is no node {node}"),
            (FaultKind::Cut { from, to } | FaultKind::Delay { from, to, .. }, _) if from == to => {
                "from and to are the same node".to_owned()
            }
            (FaultKind::SlowDisk { ms, .. } | FaultKind::Delay { ms, .. }, _)
                if !(1..=DELAY_MS_MAX).contains(&ms) =>
            {
                format!("ms must be between 1 and {DELAY_MS_MAX}")
            }
            (FaultKind::Clock { ms, .. }, _) if ms == 0 || ms.unsigned_abs() > OFFSET_MS_MAX => {
                format!("ms must be between -{OFFSET_MS_MAX} and {OFFSET_MS_MAX}, and not 0")
            }
            _ => return Ok(()),
        }))
    }
}

impl FaultKind {
    /// The nodes that it names.
    pub(super) fn nodes(self) -> Vec<u64> {
        match self {
            Self::Cut { from, to } | Self::Delay { from, to, .. } => vec![from, to],
            Self::Kill { node }
            | Self::Pause { node }
            | Self::Restart { node }
            | Self::Isolate { node }
            | Self::SlowDisk { node, .. }
            | Self::Clock { node, .. } => vec![node],
        }
    }

    pub(super) const fn is_of_process(self) -> bool {
        matches!(self, Self::Kill { .. } | Self::Pause { .. } | Self::Restart { .. })
    }

    fn links(self, members: &BTreeSet<u64>) -> Vec<(u64, u64)> {
        match self {
            Self::Cut { from, to } | Self::Delay { from, to, .. } => vec![(from, to)],
            Self::Isolate { node } => {
                let peers = members.iter().filter(|peer| **peer != node);
                peers.flat_map(|&peer| [(node, peer), (peer, node)]).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The rules that it needs in the node `at`. Both ends drop the messages of a cut link, so that it
    /// stays cut while one of them restarts.
    pub(super) fn rules(self, at: u64, members: &BTreeSet<u64>, tag: u64) -> Vec<Rule> {
        let link = |peer_id, direction: Direction, drop, delay_ms| {
            Rule::Link(LinkFault {
                peer_id,
                direction: direction.into(),
                drop,
                // As the node reports them.
                delay: Duration::from_millis(delay_ms).try_into().ok(),
                jitter: Some(prost_types::Duration::default()),
                seed: tag,
                ..LinkFault::default()
            })
        };
        let of_link = |(from, to)| match self {
            Self::Delay { ms, .. } => {
                (at == from).then(|| link(to, Direction::ToPeer, 0.0, ms.unsigned_abs()))
            }
            _ if at == from => Some(link(to, Direction::ToPeer, 1.0, 0)),
            _ => (at == to).then(|| link(from, Direction::FromPeer, 1.0, 0)),
        };
        let (sync_delay_ms, clock_offset_ms) = match self {
            Self::SlowDisk { node, ms } if node == at => (ms.unsigned_abs(), 0),
            Self::Clock { node, ms } if node == at => (0, ms),
            _ => return self.links(members).into_iter().filter_map(of_link).collect(),
        };
        vec![Rule::Node(NodeFault { sync_delay_ms, clock_offset_ms, tag })]
    }

    /// Its event, without id and end.
    pub(super) fn shown(self, members: &BTreeSet<u64>) -> Fault {
        let span = |ms: i64| Duration::from_millis(ms.unsigned_abs());
        let (kind, text) = match self {
            Self::Kill { node } => ("kill", format!("n{node} is killed")),
            Self::Pause { node } => ("pause", format!("n{node} is paused")),
            Self::Restart { node } => ("restart", format!("n{node} restarts")),
            Self::Isolate { node } => ("isolate", format!("n{node} is isolated")),
            Self::SlowDisk { node, ms } => {
                ("slow_disk", format!("each sync of n{node} takes {:?} longer", span(ms)))
            }
            Self::Clock { node, ms } => {
                let way = if ms < 0 { "behind" } else { "ahead" };
                ("clock", format!("the clock of n{node} is {:?} {way}", span(ms)))
            }
            Self::Cut { from, to } => ("cut", format!("n{from} to n{to} is cut")),
            Self::Delay { from, to, ms } => {
                ("delay", format!("n{from} to n{to} is delayed by {:?}", span(ms)))
            }
        };
        let is_of_link = matches!(self, Self::Cut { .. } | Self::Delay { .. });
        let nodes = if is_of_link { Vec::new() } else { self.nodes() };
        Fault { kind: kind.to_owned(), nodes, links: self.links(members), text, ..Fault::default() }
    }
}

/// A fault as one node knows it.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Rule {
    Link(LinkFault),
    Node(NodeFault),
}

/// The number of a rule in one run of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RuleId {
    Link(u64),
    Node(u64),
}

impl Rule {
    /// The active rules of a node, with their remaining time.
    pub(super) fn all(seen: &ObserveResponse) -> Vec<(RuleId, Self, Duration)> {
        let links = seen.link_faults.iter().filter_map(|active| {
            Some((
                RuleId::Link(active.fault_id),
                Self::Link(active.fault.clone()?),
                span(active.remaining),
            ))
        });
        let others = seen.node_faults.iter().filter_map(|active| {
            Some((RuleId::Node(active.fault_id), Self::Node(active.fault?), span(active.remaining)))
        });
        links.chain(others).collect()
    }

    /// The number by which its owner recognizes it.
    pub(super) const fn tag(&self) -> u64 {
        match self {
            Self::Link(fault) => fault.seed,
            Self::Node(fault) => fault.tag,
        }
    }

    /// The event for a rule that another client has put into a node, without id and end.
    pub(super) fn shown(&self, node: u64) -> Fault {
        let fault = match self {
            Self::Link(fault) => fault,
            Self::Node(fault) => {
                let disk = FaultKind::SlowDisk { node, ms: fault.sync_delay_ms.cast_signed() };
                let clock = FaultKind::Clock { node, ms: fault.clock_offset_ms };
                let [disk, clock] = [disk, clock].map(|kind| kind.shown(&BTreeSet::new()));
                return match (fault.sync_delay_ms, fault.clock_offset_ms) {
                    (0, _) => clock,
                    (_, 0) => disk,
                    _ => Fault { text: format!("{}, and {}", disk.text, clock.text), ..disk },
                };
            }
        };
        let (from, to) = match fault.direction() {
            Direction::FromPeer => (fault.peer_id, node),
            _ => (node, fault.peer_id),
        };
        let shares =
            [("drop", fault.drop), ("duplicate", fault.duplicate), ("reorder", fault.reorder)];
        let shares = shares.iter().filter(|(_, share)| *share > 0.0);
        let mut words: Vec<_> = shares.map(|(name, share)| format!("{name} {share}")).collect();
        let kind = if fault.cut || (fault.drop >= 1.0 && fault.kinds.is_empty()) {
            "cut"
        } else if words.is_empty() {
            "delay"
        } else {
            "lossy"
        };
        for (name, span) in [("delay", span(fault.delay)), ("jitter", span(fault.jitter))] {
            words.extend((!span.is_zero()).then(|| format!("{name} {span:?}")));
        }
        words.extend(fault.cut.then(|| "connections closed".to_owned()));
        words.extend(fault.kinds().map(|kind| format!("kind {}", kind_name(kind))));
        let text = format!("n{from} to n{to}: {}", words.join(", "));
        Fault { kind: kind.to_owned(), links: vec![(from, to)], text, ..Fault::default() }
    }
}

/// The name of a kind of message in scenes.
pub(super) fn kind_name(kind: MessageKind) -> String {
    kind.as_str_name().trim_start_matches("MESSAGE_KIND_").to_lowercase()
}

fn span(span: Option<prost_types::Duration>) -> Duration {
    span.and_then(|span| span.try_into().ok()).unwrap_or_default()
}
