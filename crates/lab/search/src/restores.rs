//! What a restore holds back stays held until it is released (decision 76).
//!
//! The model knows only the steps and their outcomes, and none of the state machine's own records.

use crate::{
    log::Step,
    member::{Error, Member},
    requests::NAMES,
    store::{HashedStore, State},
};
use quorate_proto::{
    command::v1::{command::Op, outcome},
    event::v1::DescribeStreamRequest,
};
use quorate_state_machine::{Applied, ChangeKind, Keyspace, Table, View, catch_refusal};
use quorate_store::Store as _;
use quorate_types::{Duration, LogTime};

/// The shortest wait for locks after a restore that sets none.
const LOCK_WAIT_DEFAULT_MS: u64 = 60_000;

/// Checks that a restore has left no member in a Kafka group, which would keep its lost offsets.
pub(crate) fn check_members(restored: State) -> Result<(), Error> {
    let groups = View::new(HashedStore::new(restored).snapshot()).occupied_kafka_groups(1)?;
    if groups.is_empty() {
        return Ok(());
    }
    Err(format!("{groups:?} still has members").into())
}

/// The holds of the last restore.
#[derive(Debug, Default)]
pub(crate) struct Holds {
    /// The shortest possible wait for locks, until the first command starts it.
    wait: Option<Duration>,
    /// No lock is granted before this time.
    until: LogTime,
    /// Whether deletions by age are suspended.
    retention: bool,
    /// For each name, the first version of its stream, unless that has a limit of size.
    firsts: [Option<u64>; NAMES.len()],
}

impl Holds {
    /// Checks that no lock was granted too early.
    pub(crate) fn check_locks(&mut self, step: &Step, applied: &Applied) -> Result<(), Error> {
        let now = applied.head.time;
        if step.restores {
            let wait = Duration::from_millis(step.lock_wait_ms.unwrap_or(LOCK_WAIT_DEFAULT_MS));
            *self = Self { wait: Some(wait), retention: true, ..Self::default() };
        }
        if let Some(wait) = self.wait.take_if(|_| applied.leapt) {
            self.until = now.after(wait);
        }
        let mut changes = applied.changes.iter();
        let grant =
            changes.find(|one| one.keyspace == Keyspace::Locks && one.kind == ChangeKind::Put);
        // A leader may change its value, which keeps the row's first revision and is no grant.
        let is_proclaimed = matches!(step.result(applied), Some(outcome::Result::Proclaim(_)));
        if let Some(grant) = grant
            && now < self.until
            && !is_proclaimed
        {
            return Err(
                format!("{:?} is granted {:?} early", grant.kv.key, self.until.since(now)).into()
            );
        }
        if let Some(outcome::Result::ReleaseRestore(_)) = step.result(applied)
            && let Some(Op::ReleaseRestore(release)) = step.decode_command().op
        {
            let wait = release.lock_wait.and_then(|wait| Duration::try_from(wait).ok());
            self.until = wait.map_or(self.until, |wait| self.until.min(now.after(wait)));
            self.retention &= !release.retention;
        }
        Ok(())
    }

    /// Checks that an entry without a command has deleted nothing by age.
    pub(crate) fn check_retention(&mut self, step: &Step, member: &Member) -> Result<(), Error> {
        if !self.retention {
            return Ok(());
        }
        let view = member.view();
        let is_idle = step.command.is_empty();
        for (name, before) in NAMES.into_iter().zip(&mut self.firsts) {
            let request = DescribeStreamRequest { stream: name.to_owned(), ..Default::default() };
            let stream =
                catch_refusal(view.describe_stream(&request))?.ok().and_then(|one| one.stream);
            let first = stream.and_then(|stream| {
                let limits = stream.limits.unwrap_or_default();
                (limits.max_count() == 0 && limits.max_bytes() == 0).then_some(stream.first_version)
            });
            if is_idle && before.is_some() && first > *before {
                return Err(format!("{name:?} began at {before:?}, and now at {first:?}").into());
            }
            *before = first;
        }
        let tables = [Table::KafkaGroup, Table::DecisionHistory].map(|table| table as u8);
        let state = member.state();
        match state.changes.iter().find(|(key, row)| row.is_none() && tables.contains(&key[0])) {
            Some((key, _)) if is_idle => Err(format!("the row {key:?} is deleted").into()),
            _ => Ok(()),
        }
    }
}
