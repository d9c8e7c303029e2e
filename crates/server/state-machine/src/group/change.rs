//! Changes the settings of a consumer group, and moves it.
//!
//! A seek gives the group a new number. Its rows under the old one are swept like those of a deleted
//! group, so the work does not depend on how many events it holds. Ids of deliveries never repeat, so
//! no earlier delivery can settle an event that is delivered again.

use crate::{
    core::{
        command::{CHECKED, Command, client_request, done},
        duration,
        error::{Error, invalid},
        limits::check_text,
        rows::write_buffer::WriteBuffer,
    },
    event::{start::check_from, stream::first_owing},
};
use quorate_proto::{
    command::v1::{Origin, Outcome, Refusal},
    group::v1::{SeekRequest, SeekResponse, UpdateRequest, UpdateResponse},
};
use quorate_types::plant;

use super::{
    rows::{Group, GroupRow, group_key, not_found},
    settings::{NAME_BYTES_MAX, discard_rows, read_timeout, start},
};

/// The work that a seek spends on the lag in its response, in small rows.
const COUNT_WORK_MAX: u64 = 1_000;

impl Command for UpdateRequest {
    client_request!(UpdateGroup, needs_space: false, subject: group);

    fn uses_reserve(&self) -> bool {
        true
    }

    fn check(&self) -> Result<(), Refusal> {
        check_text("group", &self.group, 1, NAME_BYTES_MAX)?;
        match &self.ack_timeout {
            Some(timeout) => read_timeout(timeout).map(|_| ()),
            None if self.max_attempts > 0 => Ok(()),
            None => Err(invalid("nothing to change: set `ack_timeout` or `max_attempts`")),
        }
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let Some(Group { mut row }) = Group::load(buffer, &self.group)? else {
            return Err(not_found(&self.group).into());
        };
        if let Some(timeout) = &self.ack_timeout {
            row.settings.ack_timeout =
                Some(duration::to_wire(read_timeout(timeout).expect(CHECKED)));
        }
        if self.max_attempts > 0 {
            row.settings.max_attempts = self.max_attempts;
        }
        plant!(GroupUpdateLost => return done(UpdateResponse { group: Some(row.settings) }));
        buffer.save(group_key(&self.group), &row);
        done(UpdateResponse { group: Some(row.settings) })
    }
}

impl Command for SeekRequest {
    client_request!(SeekGroup, needs_space: false, subject: group);

    fn uses_reserve(&self) -> bool {
        true
    }

    fn check(&self) -> Result<(), Refusal> {
        check_text("group", &self.group, 1, NAME_BYTES_MAX)?;
        check_from(self.from, self.from_end, self.from_time)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let Some(Group { row: old }) = Group::load(buffer, &self.group)? else {
            return Err(not_found(&self.group).into());
        };
        let through = start(buffer, &old.settings, self.from, self.from_end, self.from_time)? - 1;
        discard_rows(buffer, &old);
        let dropped_parked_count = old.parked_count;
        // A single consumer stays the only one, because it may still be working.
        let row = GroupRow {
            id: buffer.entry_number(),
            through,
            counted: through,
            backlog: 0,
            open_count: 0,
            parked_count: 0,
            swept_count: 0,
            ..old
        };
        plant!(SeekKeepsBacklog => let row = GroupRow { backlog: old.backlog, ..row });
        buffer.save(group_key(&self.group), &row);
        buffer.counters.counted_position = 0;
        let is_sweeping = first_owing(buffer)?.is_some();
        let (progress, _) =
            row.progress(buffer, buffer.head.position, is_sweeping, COUNT_WORK_MAX)?;
        done(SeekResponse { progress: Some(progress), dropped_parked_count })
    }
}
