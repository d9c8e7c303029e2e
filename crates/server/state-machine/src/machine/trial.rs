//! Tries a command on a view, with the code that applies it, to see whether it would free something,
//! or has done so already.
//!
//! A node asks this about a deletion, release, renewal or acknowledgement beyond its namespace's rate.
//! Nothing is stored, and the answer never influences the state.

use std::sync::Arc;

use crate::{
    core::{
        Error, Rights, View, WriteBuffer, catch_refusal, command, request_id::RequestId,
        rows::write_buffer::RunStart, settings::MachineConfig,
    },
    dedup,
    machine::{failure, reports::Areas},
};
use quorate_proto::command::v1::{Origin, Outcome, command::Op};
use quorate_raft::{Entry, Payload};
use quorate_store::StoreError;
use quorate_types::{Duration, LogTime};

impl View {
    /// Whether a valid command of this caller would change the state, if it were the
    /// next entry at the log time `now`. Its audit event and its remembered outcome do not count.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn frees(&self, op: &Op, rights: Arc<Rights>, now: LogTime) -> Result<bool, StoreError> {
        // A command that panics must not reach the log for that reason.
        match failure::catch(|| self.try_command(op, rights, now)) {
            Ok(Ok(frees)) => Ok(frees),
            Ok(Err(Error::Store(error))) => Err(error),
            Ok(Err(Error::Refused(_))) | Err(_) => Ok(false),
        }
    }

    /// The outcome that a retry of this caller's command would get, if it is one of its namespace's
    /// recent requests. Not for commands that grant something, which only the log can confirm.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn recall(&self, op: &Op, rights: Arc<Rights>) -> Result<Option<Outcome>, StoreError> {
        let config = MachineConfig::default();
        let command = command::of(op);
        let Ok(id) = RequestId::parse(command.policy().request_id()) else { return Ok(None) };
        let mut buffer = self.trial_buffer(&config, rights, LogTime::ZERO)?;
        let found = dedup::search(&mut buffer, id, command.fingerprint());
        Ok(catch_refusal(found)?.unwrap_or_default())
    }

    fn try_command(&self, op: &Op, rights: Arc<Rights>, now: LogTime) -> Result<bool, Error> {
        let config = MachineConfig::default();
        let command = command::of(op);
        let mut buffer = self.trial_buffer(&config, rights, now)?;
        if let Some(frees) = command.frees(&buffer)? {
            return Ok(frees);
        }
        command.apply(&mut buffer, &Origin::default())?;
        buffer.budget.check(0)?;
        Ok(buffer.has_changed()?)
    }

    /// A buffer at the start of the next entry's command.
    fn trial_buffer<'a>(
        &'a self,
        config: &'a MachineConfig,
        rights: Arc<Rights>,
        now: LogTime,
    ) -> Result<WriteBuffer<'a>, StoreError> {
        let reader = self.reader().as_ref();
        let start = RunStart::without_requests(reader)?;
        let mut buffer = WriteBuffer::new(reader, config, &Areas, start);
        let before = &buffer.head;
        // A renewal must move its deadline, also if this node's clock is behind.
        let time = now.max(before.time).after(Duration::from_millis(1));
        let index = before.index.next();
        let term = before.term;
        buffer.enter(&Entry { index, term, time, payload: Payload::Noop });
        buffer.begin();
        buffer.rights = Some(rights);
        Ok(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{core::Table, testing::Harness};
    use quorate_proto::event::v1::{
        AppendRequest, Event, TrimStreamRequest, trim_stream_request::Before,
    };

    #[test]
    fn a_repeated_trim_does_not_pass_the_rate_while_its_rows_are_swept() {
        let mut h = Harness::new();
        let events = vec![Event { r#type: "T".into(), ..Event::default() }; 200];
        h.apply(Op::Append(AppendRequest { stream: "s".into(), events, ..Default::default() }));
        let trim = |before| {
            let (stream, before) = ("s".into(), Some(before));
            Op::TrimStream(TrimStreamRequest { stream, before, ..Default::default() })
        };
        let frees = |h: &Harness, before| {
            let rights = h.view().rights_of_caller(Default::default(), None).unwrap();
            h.view().frees(&trim(before), rights.into(), h.machine.head().time).unwrap()
        };
        assert!(frees(&h, Before::BeforeVersion(150)));
        h.apply(trim(Before::BeforeVersion(150)));
        assert!(h.store.rows().keys().any(|key| key[0] == Table::StreamSweep as u8));
        for before in [Before::BeforeVersion, Before::BeforePosition] {
            let found = [2, 150, 151, 999].map(|at| frees(&h, before(at)));
            assert_eq!(found, [false, false, true, false]);
        }
    }
}
