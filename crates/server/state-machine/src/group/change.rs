//! Changes the settings of a consumer group, and moves it.
//!
//! A seek gives the group a new number. Its rows under the old one are swept like those of a deleted
//! group, so the work does not depend on how many events it holds. Ids of deliveries never repeat, so
//! no earlier delivery can settle an event that is delivered again.

use crate::{
    core::{
        CHECKED, Command, Disk, Error, Mention, Policy, Precheck, QuotaCheck, Rate, Record,
        Require, Requirement, Retry, WriteBuffer, audit::list, done, duration, invalid,
        limits::check_text,
    },
    event::{start::check_from, stream::first_unswept},
    group::settings::group_names,
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{Origin, Outcome, Refusal, outcome::Result as Answer},
    group::v1::{SeekRequest, SeekResponse, UpdateRequest, UpdateResponse},
};
use quorate_types::plant;

use super::{
    backlog::request_round,
    rows::{Group, GroupRow, group_key, not_found},
    settings::{NAME_BYTES_MAX, discard_rows, read_timeout, start},
};

/// The work that a seek spends on the lag in its response, in small rows.
const COUNT_WORK_MAX: u64 = 1_000;

impl Command for UpdateRequest {
    fn policy(&self) -> Policy<'_> {
        fn names_stream(answer: &Answer, name: &str) -> bool {
            let Answer::UpdateGroup(response) = answer else { return false };
            response.group.as_ref().is_some_and(|group| group_names(group, name))
        }
        Policy {
            subject: self.group.as_bytes(),
            retry: Retry::ByClient(&self.request_id),
            disk: Disk::UsesReserve,
            rate: Rate::Counted,
            quota: QuotaCheck::Exempt,
            precheck: Precheck::None,
            streams: &[Mention::Outcome(names_stream)],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::admin(Kind::Group, &self.group));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        let timeout = self.ack_timeout.map(|timeout| format!("ack timeout {timeout}"));
        let attempts =
            (self.max_attempts > 0).then(|| format!("max attempts {}", self.max_attempts));
        vec![Record::new("UpdateGroup", &self.group, list([timeout, attempts].iter().flatten()))]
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
    fn policy(&self) -> Policy<'_> {
        fn names_stream(answer: &Answer, name: &str) -> bool {
            let Answer::SeekGroup(response) = answer else { return false };
            let group = response.progress.as_ref().and_then(|progress| progress.group.as_ref());
            group.is_some_and(|group| group_names(group, name))
        }
        Policy {
            subject: self.group.as_bytes(),
            retry: Retry::ByClient(&self.request_id),
            disk: Disk::UsesReserve,
            rate: Rate::Counted,
            quota: QuotaCheck::Exempt,
            precheck: Precheck::None,
            streams: &[Mention::Outcome(names_stream)],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::admin(Kind::Group, &self.group));
        require(Requirement::GroupInput(&self.group));
    }

    fn audit(&self, _: &WriteBuffer<'_>, response: &Answer) -> Vec<Record> {
        vec![Record::new("SeekGroup", &self.group, seek_detail(self, response))]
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
        // A group that is at the target and has no rows needs no change.
        let held = [old.open_count, old.parked_count, old.swept_count, old.consumer_count];
        if old.through == through && held == [0; 4] {
            return respond(buffer, old, 0);
        }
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
            waiting_count: 0,
            consumer_count: 0,
            overdraft_after: None,
            ..old
        };
        plant!(SeekKeepsBacklog => let row = GroupRow { backlog: old.backlog, ..row });
        row.record_payer(buffer);
        buffer.save(group_key(&self.group), &row);
        request_round(buffer);
        respond(buffer, row, dropped_parked_count)
    }
}

fn respond(
    buffer: &WriteBuffer<'_>,
    row: GroupRow,
    dropped_parked_count: u64,
) -> Result<Option<Outcome>, Error> {
    let is_sweeping = first_unswept(buffer)?.is_some();
    let (progress, _) = row.progress(buffer, buffer.head.position, is_sweeping, COUNT_WORK_MAX)?;
    done(SeekResponse { progress: Some(progress), dropped_parked_count })
}

pub(crate) fn seek_detail(request: &SeekRequest, response: &Answer) -> String {
    let to = match (request.from_time, request.from_end, request.from) {
        (Some(time), ..) => time.to_string(),
        (None, true, _) => "the end".to_owned(),
        (None, false, 0) => "the start".to_owned(),
        (None, false, from) => from.to_string(),
    };
    let parked = if let Answer::SeekGroup(done) = response { done.dropped_parked_count } else { 0 };
    format!("to {to}, {parked} parked events dropped")
}
