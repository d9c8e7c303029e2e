//! Tracks which members have purged their files, and ends the erasures that waited for them.
//!
//! Purges are numbered, and each covers all earlier ones. A member reports the number that its
//! state asked for when it began, so a report never counts for rows that were removed later.

use super::{
    rows::{ErasureRow, Erasures},
    share,
};
use crate::{
    cluster::roster::Roster,
    core::{
        Command, Error, Fields, Policy, Record, Require, Requirement, Rights, TimerKind, View,
        WriteBuffer, done, invalid, miscounted, rows::write_buffer,
    },
    event::audit,
};
use quorate_proto::{
    auth::v1::Kind,
    cluster::v1::MemberState,
    command::v1::{Done, Origin, Outcome, Reason, Refusal, ReportPurge, outcome::Result as Answer},
    event::v1::{Erasure, ErasureState, Remainder},
    refusal,
};
use quorate_store::StoreError;
use quorate_types::{LogTime, NodeId, plant};

/// The members that have files. One that is leaving counts until it is retired.
fn members(roster: &Roster) -> impl Iterator<Item = u64> {
    roster.members().filter(|node| node.state() != MemberState::Reserved).map(|node| node.node_id)
}

impl Command for ReportPurge {
    fn policy(&self) -> Policy<'_> {
        Policy::housekeeping()
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::Node);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.node_id == 0 { Err(invalid("`node_id` must not be 0")) } else { Ok(()) }
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let mut all = Erasures::load(buffer)?;
        let roster = Roster::of(buffer)?;
        if self.purge > all.purge {
            let message = format!("`purge` is {}, but the last is {}", self.purge, all.purge);
            return Err(invalid(message).into());
        }
        if self.purge > all.reported(self.node_id) {
            all.reports.insert(self.node_id, self.purge);
            all.reports.retain(|&node_id, _| roster.get(NodeId::new(node_id)).is_some());
            buffer.save(Erasures::key(), &all);
        }
        finish_erasures(buffer, &roster)?;
        done(Done {})
    }
}

/// Ends the erasures whose purge all members have reported.
pub(crate) fn finish_erasures(
    buffer: &mut WriteBuffer<'_>,
    roster: &Roster,
) -> Result<(), StoreError> {
    let mut all = Erasures::load(buffer)?;
    let mut reports: Vec<u64> = members(roster).map(|node_id| all.reported(node_id)).collect();
    reports.sort_unstable();
    let slowest = reports.first();
    plant!(ErasureSkipsMember => let slowest = reports.get(reports.len().saturating_sub(1) / 2));
    let Some(&purged) = slowest.filter(|purged| **purged > all.purged) else {
        return Ok(());
    };
    all.purged = purged;
    for id in core::mem::take(&mut all.running) {
        let key = ErasureRow::key(id);
        let mut row: ErasureRow = buffer.load(&key)?.ok_or_else(|| miscounted("erasures"))?;
        if !row.is_purging() || row.purge > purged {
            all.running.push(id);
            continue;
        }
        row.summary.set_state(ErasureState::Done);
        row.summary.end_time = Some(buffer.time_of_day().to_timestamp());
        row.summary.end_index = buffer.index.value();
        buffer.save(key, &row);
        if !row.is_unaudited {
            let detail = format!("erasure {id}");
            let record = Record::new("FinishErasure", &row.summary.stream_hash, detail);
            audit::append_for(buffer, record, &row.namespace)?;
        }
        share::count_running(buffer, &mut all, &row.namespace, -1)?;
    }
    buffer.save(Erasures::key(), &all);
    Ok(())
}

/// Handles the timer of a purge that a namespace had to wait for.
pub(crate) fn start_delayed_purge(
    buffer: &mut WriteBuffer<'_>,
    timer: &[u8],
    deadline: LogTime,
) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, TimerKind::Purge, timer);
    share::start_purge(buffer, Fields::of_value(timer).u64()?)
}

/// Forgets the reports in a restored state. The new cluster's members may have the same ids.
pub(crate) fn forget_purges(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    let mut all = Erasures::load(buffer)?;
    if !all.reports.is_empty() {
        all.reports.clear();
        buffer.save(Erasures::key(), &all);
    }
    Ok(())
}

/// The id of the last erasure; 0 if there was none.
pub(crate) fn last_id(buffer: &WriteBuffer<'_>) -> Result<u64, StoreError> {
    Ok(Erasures::load(buffer)?.last_id)
}

/// Hides the name of an object, and what it leads to, from a caller that may not read it.
fn restrict(remainder: &mut Remainder, rights: &Rights) {
    let kind = match remainder.kind.as_str() {
        "query" | "source" => Kind::Sql,
        "group" => Kind::Group,
        "role" => Kind::Cluster,
        _ => return,
    };
    if !rights.may_read(kind, &remainder.name) {
        remainder.name.clear();
        remainder.detail = "you may not read it: ask an administrator".to_owned();
    }
}

impl View {
    /// The number of the purge that a member has to execute and report; `None` if there is none.
    /// The member's files must then contain nothing that this view lacks. Reads one row.
    pub fn purge_due(&self, node_id: u64) -> Result<Option<u64>, StoreError> {
        let all = Erasures::load(self.reader().as_ref())?;
        Ok((all.purge > all.purged.max(all.reported(node_id))).then_some(all.purge))
    }

    /// The number of the last purge that was asked for, whether or not the members have executed it.
    pub fn last_purge(&self) -> Result<u64, StoreError> {
        Ok(Erasures::load(self.reader().as_ref())?.purge)
    }

    /// The id of the last erasure that was started; 0 before the first.
    pub fn newest_erasure(&self) -> Result<u64, StoreError> {
        Ok(Erasures::load(self.reader().as_ref())?.last_id)
    }

    /// How many erasures are not done.
    pub fn running_erasures(&self) -> Result<u64, StoreError> {
        Ok(Erasures::load(self.reader().as_ref())?.running.len() as u64)
    }

    /// The erasures that are not done, each with the id and the namespace of its user.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn unfinished_erasures(&self) -> Result<Vec<(Erasure, u64, String)>, Error> {
        let reader = self.reader().as_ref();
        let mut found = Vec::new();
        for id in Erasures::load(reader)?.running {
            if let Some(row) = write_buffer::load::<ErasureRow>(reader, &ErasureRow::key(id))? {
                found.push((self.erasure(id)?, row.user, row.namespace));
            }
        }
        Ok(found)
    }

    /// Whether any member has purged its files for an erasure.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn is_partly_purged(&self, id: u64) -> Result<bool, StoreError> {
        let reader = self.reader().as_ref();
        let row = write_buffer::load::<ErasureRow>(reader, &ErasureRow::key(id))?;
        let newest = Erasures::load(reader)?.reports.into_values().max().unwrap_or_default();
        Ok(row.is_some_and(|row| (1..=newest).contains(&row.purge)))
    }

    /// An erasure. A restricted [viewer](View::for_viewer) finds only those that it has started.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal of an unknown id.
    pub fn erasure(&self, id: u64) -> Result<Erasure, Error> {
        let reader = self.reader();
        let viewer = self.viewer().filter(|rights| rights.is_restricted());
        let row = write_buffer::load::<ErasureRow>(reader.as_ref(), &ErasureRow::key(id))?;
        let Some(mut row) = row.filter(|row| viewer.is_none_or(|rights| rights.owns(row.user)))
        else {
            let message = format!(
                "there is no erasure {id}: only the last 1,000 of a namespace are kept, and a user sees only its own"
            );
            return Err(refusal(Reason::ErasureNotFound, message).with("erasure_id", id).into());
        };
        if row.summary.state() != ErasureState::Done {
            let all = Erasures::load(reader.as_ref())?;
            let roster = self.roster()?;
            let waits = |node_id: &u64| !row.is_purging() || all.reported(*node_id) < row.purge;
            let waiting = members(&roster).filter(waits).collect();
            row.summary.waiting_node_ids = waiting;
        }
        let archives = self.archives()?;
        let copies = archives.iter().filter_map(|archive| archive.copy_of(&row.summary)).collect();
        row.summary.archives = copies;
        if let Some(rights) = viewer {
            // A name may be the URL of a bucket.
            row.summary.archives.iter_mut().for_each(|copy| copy.archive.clear());
            row.summary.remainders.iter_mut().for_each(|remainder| restrict(remainder, rights));
        }
        Ok(row.summary)
    }
}
