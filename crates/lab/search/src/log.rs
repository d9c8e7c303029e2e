//! A log of steps, with the limits under which it is applied. Recorded logs are stored in this form, so
//! it only grows.

use core::fmt;

use bytes::Bytes;
use prost::Message as _;

use crate::requests::{COMMAND, Schema};
use quorate_proto::command::v1::{Command, outcome};
use quorate_raft::{Entry, Membership, Payload};
use quorate_state_machine::{Applied, Head, Limits, MachineConfig, PlantedPanic, Shares};
use quorate_types::{Duration, NodeId, Term};

/// The log time of the first entry: a day in 2026, in milliseconds.
pub(crate) const START_MS: u64 = 1_790_000_000_000;

/// The history of a cluster from its first entry.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Log {
    /// 0 for the limits of real nodes. Otherwise all limits are small multiples of this number, so
    /// that a short log reaches them.
    #[prost(uint64, tag = "1")]
    pub(crate) scale: u64,
    #[prost(message, repeated, tag = "2")]
    pub(crate) steps: Vec<Step>,
    /// Whether the machines panic if the output of a query is refused.
    #[prost(bool, tag = "3")]
    pub(crate) has_old_bug: bool,
    /// Set if the log tests the isolation of tenants.
    #[prost(message, optional, tag = "4")]
    pub(crate) attack: Option<Attack>,
}

/// The parts of a log with hostile tenants, as positions among its steps.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Attack {
    /// The end of the steps that create the cluster and its users.
    #[prost(uint64, tag = "1")]
    pub(crate) setup: u64,
    /// The first step of the attack.
    #[prost(uint64, tag = "2")]
    pub(crate) first: u64,
    /// The end of the attack. Each later step is applied alone, to the state at this point.
    #[prost(uint64, tag = "3")]
    pub(crate) end: u64,
}

/// An entry, and what happens before it. Without a command or voters, it is a leader's empty entry.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Step {
    /// The log time since the last entry.
    #[prost(uint64, tag = "1")]
    pub(crate) elapsed_ms: u64,
    #[prost(bool, tag = "2")]
    pub(crate) starts_term: bool,
    /// An encoded command.
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) command: Bytes,
    /// The voters of a new membership.
    #[prost(uint64, repeated, tag = "4")]
    pub(crate) voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "5")]
    pub(crate) learners: Vec<u64>,
    /// Whether the cluster is restored from a backup of the state before this entry.
    #[prost(bool, tag = "6")]
    pub(crate) restores: bool,
    /// Whether a follower loads a snapshot of the state before this entry.
    #[prost(bool, tag = "7")]
    pub(crate) sends_snapshot: bool,
    /// In a recorded log, the hash of all rows after the entry.
    #[prost(fixed64, tag = "8")]
    pub(crate) state_hash: u64,
    /// In a recorded log, the hash of its outcomes.
    #[prost(fixed64, tag = "9")]
    pub(crate) outcome_hash: u64,
    /// The wait for locks after that restore, in milliseconds; absent for the default.
    #[prost(uint64, optional, tag = "10")]
    pub(crate) lock_wait_ms: Option<u64>,
}

impl Log {
    /// The number of its commands.
    #[must_use]
    pub fn command_count(&self) -> usize {
        self.steps.iter().filter(|step| !step.command.is_empty()).count()
    }

    pub(crate) fn config(&self) -> MachineConfig {
        let planted_panic = self.has_old_bug.then_some(PlantedPanic::RefusedOutput);
        let real = MachineConfig { planted_panic, ..MachineConfig::default() };
        let scale = self.scale;
        if self.attack.is_some() {
            // An attack reaches these, and its victim stays inside its share of them.
            let shares = Shares {
                decisions: 8,
                unfinished: 40,
                erasures_running: 4,
                erasures_kept: 8,
                producers: 8,
                notices: 32,
                put_streams: 8,
                users: 40,
                users_guaranteed: 5,
                audit_bytes: 10_000,
                ..Shares::default()
            };
            return MachineConfig {
                remembered_requests: 600,
                kept_decisions: 16,
                kept_notices: 16,
                put_streams: 16,
                users_max: 40,
                shares,
                ..real
            };
        }
        if scale == 0 {
            return real;
        }
        MachineConfig {
            retained_revisions: 10 * scale,
            retained_key_bytes: 0,
            limits: Limits { keys: 40 * scale, bytes: 4_000 * scale, released: scale },
            remembered_requests: 20 * scale,
            kept_decisions: scale,
            decision_window: Duration::from_secs(scale),
            history_window: Duration::from_secs(60 * scale),
            unfinished_max: 2 * scale as u32,
            shares: Shares {
                decisions: scale,
                unfinished: 3 * scale,
                erasures_running: 1 + scale,
                erasures_kept: 2 + 2 * scale,
                producers: scale,
                audit_bytes: 20_000 * scale,
                ..Shares::default()
            },
            ..real
        }
    }
}

impl Step {
    pub(crate) fn restore_options(&self) -> quorate_state_machine::RestoreOptions {
        quorate_state_machine::RestoreOptions {
            lock_wait: self.lock_wait_ms.map(quorate_types::Duration::from_millis),
            revision_min: 0,
        }
    }

    /// The entry that follows `head`.
    pub(crate) fn entry(&self, head: &Head) -> Entry {
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId::new).collect();
        let payload = if !self.command.is_empty() {
            Payload::Command(self.command.clone())
        } else if !self.voters.is_empty() {
            let voters = nodes(&self.voters);
            let learners = nodes(&self.learners);
            Payload::Membership(Membership { voters, learners, ..Membership::default() })
        } else {
            Payload::Noop
        };
        Entry {
            index: head.index.next(),
            term: Term::new(head.term.value().max(1) + u64::from(self.starts_term)),
            time: head.time.after(Duration::from_millis(self.elapsed_ms)),
            payload,
        }
    }

    /// The empty entry at its time.
    pub(crate) fn emptied(&self) -> Self {
        Self { elapsed_ms: self.elapsed_ms, ..Self::default() }
    }

    /// The outcome of its command; `None` if the caller waits.
    pub(crate) fn result<'a>(&self, applied: &'a Applied) -> Option<&'a outcome::Result> {
        let origin = self.decode_command().origin;
        applied.outcomes.iter().find(|(to, _)| Some(*to) == origin)?.1.result.as_ref()
    }

    pub(crate) fn decode_command(&self) -> Command {
        Command::decode(self.command.clone()).expect("a leader admits only what it can decode")
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let events = [
            (self.restores, "restore"),
            (self.sends_snapshot, "snapshot"),
            (self.starts_term, "new term"),
        ];
        for (_, event) in events.iter().filter(|(happens, _)| *happens) {
            write!(f, "{event}; ")?;
        }
        if !self.voters.is_empty() {
            return write!(f, "voters {:?}, learners {:?}", self.voters, self.learners);
        }
        let command = Command { version: 0, origin: None, ..self.decode_command() };
        f.write_str(&Schema::native().show(COMMAND, &command.encode_to_vec()))
    }
}

/// One line for each step, except for empty entries.
impl fmt::Display for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} entries, with limits of scale {}", self.steps.len(), self.scale)?;
        let mut elapsed_ms = 0;
        for (index, step) in (1..).zip(&self.steps) {
            elapsed_ms += step.elapsed_ms;
            let text = step.to_string();
            if !text.is_empty() {
                writeln!(f, "{index:>5}  +{elapsed_ms} ms  {text}")?;
                elapsed_ms = 0;
            }
        }
        Ok(())
    }
}
