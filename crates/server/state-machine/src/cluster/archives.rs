//! What the archives of the log have, according to their archivers (decision 77).
//!
//! A report is an entry too, and is archived. So that an idle cluster comes to rest, an archive that
//! lacks only reports counts as complete, and a node proposes no report without news.

use std::collections::BTreeMap;

use super::identity;
use crate::core::{
    Command, Error, Key, Policy, Record, Require, Requirement, Table, View, WriteBuffer, done,
    invalid, limits::check_size, policy::Retry, rows::write_buffer,
};
use quorate_proto::{
    cluster::v1::{
        Archive, ArchiveStatus, ForgetArchiveRequest, ForgetArchiveResponse, ReportArchiveRequest,
        ReportArchiveResponse,
    },
    command::v1::{Origin, Outcome, Reason, Refusal, outcome::Result as Answer},
    event::v1::{ArchivedCopy, Erasure},
    refusal,
};
use quorate_store::{Reader, StoreError};
use quorate_types::{Duration, LogIndex, LogTime, plant};

/// The most archives of a cluster.
const ARCHIVES_MAX: usize = 16;
/// The most gaps in a report.
pub const GAPS_MAX: usize = 16;
/// The longest name, in bytes.
const NAME_BYTES_MAX: usize = 128;
/// The longest URL, in bytes.
const URL_BYTES_MAX: usize = 1_024;

/// The one row of all archives.
#[derive(Clone, PartialEq, prost::Message)]
struct Archives {
    #[prost(btree_map = "string, message", tag = "1")]
    records: BTreeMap<String, ArchiveRecord>,
    /// The first and the last index of the newest run of entries that are all reports.
    #[prost(uint64, tag = "2")]
    reports_from: u64,
    #[prost(uint64, tag = "3")]
    reports_through: u64,
}

/// What the cluster knows of an archive.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ArchiveRecord {
    #[prost(message, required, tag = "1")]
    archive: Archive,
    /// The times of day of its first and of its last report, in milliseconds.
    #[prost(uint64, tag = "2")]
    created_ms: u64,
    #[prost(uint64, tag = "3")]
    reported_ms: u64,
    /// Up to this index the archive lacks only reports.
    #[prost(uint64, tag = "4")]
    complete_through: u64,
    /// The report that announced a base, until the archive has reached it; otherwise 0.
    #[prost(uint64, tag = "5")]
    base_begun: u64,
}

impl Archives {
    fn load(reader: &dyn Reader) -> Result<Self, StoreError> {
        Ok(write_buffer::load(reader, &Key::of(Table::Archives))?.unwrap_or_default())
    }

    fn save(&self, buffer: &mut WriteBuffer<'_>) {
        buffer.applied.archives_changed = true;
        if self.records.is_empty() {
            buffer.delete(Key::of(Table::Archives));
        } else {
            buffer.save(Key::of(Table::Archives), self);
        }
    }

    /// Notes that the entry at this index is a report.
    fn count_report(&mut self, index: u64) {
        if self.reports_through + 1 != index {
            self.reports_from = index;
        }
        self.reports_through = index;
        for record in self.records.values_mut() {
            let last = record.archive.last_index;
            let is_complete = last > 0 && last + 1 >= self.reports_from;
            record.complete_through =
                if is_complete { index } else { record.complete_through.max(last) };
        }
    }
}

impl ArchiveRecord {
    /// The index up to which the archive lacks only reports.
    #[must_use]
    pub const fn complete_through(&self) -> LogIndex {
        LogIndex::new(self.complete_through)
    }

    /// The indexes after which the archive needs the log: its last one, and the start of a base.
    pub fn needs_log_after(&self) -> impl Iterator<Item = LogIndex> + use<> {
        let indexes = [self.archive.last_index, self.base_begun];
        indexes.into_iter().filter(|index| *index > 0).map(LogIndex::new)
    }

    /// The earliest time of day from which on the archive may lack changes.
    #[must_use]
    pub fn last_time(&self) -> LogTime {
        match self.archive.last_time {
            Some(last) if self.archive.last_index > 0 => LogTime::from_timestamp(last),
            _ => LogTime::from_millis(self.created_ms),
        }
    }

    /// The archive's public status, without the lag.
    #[must_use]
    pub fn status(&self) -> ArchiveStatus {
        ArchiveStatus {
            archive: Some(self.archive.clone()),
            report_time: Some(LogTime::from_millis(self.reported_ms).to_timestamp()),
            lag: None,
            base_begun_index: self.base_begun,
        }
    }

    /// The archive's copy of the data that an erasure removes, if it has one. The copy is gone once
    /// the oldest base is newer than the erasure.
    pub(crate) fn copy_of(&self, erasure: &Erasure) -> Option<ArchivedCopy> {
        let Archive { name, first_index, first_time, retention, base_interval, .. } = &self.archive;
        let end = erasure.end_time.map(LogTime::from_timestamp);
        let oldest = if *first_index > 0 { *first_index } else { self.base_begun };
        let has_data = match (end, erasure.end_index) {
            (None, _) => true,
            // Without the index of its end, only the times can be compared.
            (Some(end), 0) => first_time.is_some_and(|time| LogTime::from_timestamp(time) < end),
            (Some(_), end_index) => (1..end_index).contains(&oldest),
        };
        let span = |span: &Option<prost_types::Duration>| Duration::try_from((*span)?).ok();
        let until = end.zip(span(retention)).map(|(end, retention)| {
            end.after(span(base_interval).unwrap_or_default()).after(retention).to_timestamp()
        });
        has_data.then(|| ArchivedCopy { archive: name.clone(), until })
    }
}

/// Removes all records from a restored state: their archives have another cluster's log.
pub(crate) fn forget_archives(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    if !Archives::load(buffer)?.records.is_empty() {
        Archives::default().save(buffer);
    }
    Ok(())
}

/// Combines two reports. That of a second archiver, or one from before a purge, may arrive late.
fn newest(known: &Archive, report: Archive) -> Archive {
    let (first_index, first_time) = if report.first_index < known.first_index {
        (known.first_index, known.first_time)
    } else {
        (report.first_index, report.first_time)
    };
    let rest = if report.last_index < known.last_index { known.clone() } else { report };
    Archive { first_index, first_time, ..rest }
}

fn check_name(name: &str) -> Result<(), Refusal> {
    if name.is_empty() || name.contains(char::is_control) {
        return Err(invalid("the archive's `name` must not be empty or have control characters"));
    }
    check_size("the archive's `name`", name.len(), NAME_BYTES_MAX)
}

/// Whether a text has the parts of a URL that usually hold credentials.
fn may_have_secret(text: &str) -> bool {
    let Some((_, rest)) = text.split_once("://") else { return false };
    rest.contains('?') || rest.split('/').next().is_some_and(|host| host.contains('@'))
}

/// Refuses an archiver that follows another cluster, such as the one before a restore.
fn check_cluster(reader: &dyn Reader, expected: &str) -> Result<String, Error> {
    let id = identity::id(reader)?.map(|id| id.to_string()).unwrap_or_default();
    if expected.is_empty() || expected == id {
        return Ok(id);
    }
    let message = format!(
        "this is cluster {id}, but the archive has the log of cluster {expected:.40}: check the \
         endpoints, or begin a new archive if the cluster was restored"
    );
    Err(refusal(Reason::WrongIdentity, message).into())
}

impl Command for ReportArchiveRequest {
    fn policy(&self) -> Policy<'_> {
        // A report also runs on a full disk, because it releases log.
        Policy::housekeeping()
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::ADMINISTRATOR);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn may_audit(&self) -> bool {
        false
    }

    fn check(&self) -> Result<(), Refusal> {
        let archive = self.archive.as_ref().ok_or_else(|| invalid("`archive` is missing"))?;
        check_name(&archive.name)?;
        check_size("`url`", archive.url.len(), URL_BYTES_MAX)?;
        check_size("`cluster_id`", self.cluster_id.len(), NAME_BYTES_MAX)?;
        if may_have_secret(&archive.url) || may_have_secret(&archive.name) {
            return Err(invalid("`url` and `name` must not have a user, a password or a query"));
        }
        if archive.gaps.len() > GAPS_MAX {
            return Err(invalid(format!("`gaps` has more than {GAPS_MAX} items: send the newest")));
        }
        Ok(())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let archive = self.archive.clone().unwrap_or_default();
        let index = buffer.index.value();
        let now_ms = buffer.time_of_day().as_millis();
        check_cluster(buffer, &self.cluster_id)?;
        if archive.last_index >= index {
            let message = format!(
                "`last_index` is {}, but the log ends at {index}: the archive has another history",
                archive.last_index
            );
            return Err(refusal(Reason::WrongIdentity, message).into());
        }
        let mut all = Archives::load(buffer)?;
        if all.records.len() >= ARCHIVES_MAX && !all.records.contains_key(&archive.name) {
            let message = format!(
                "the cluster has {ARCHIVES_MAX} archives: remove one with `quorate archive forget`"
            );
            return Err(refusal(Reason::QuotaExceeded, message).with("limit", ARCHIVES_MAX).into());
        }
        let created = ArchiveRecord { created_ms: now_ms, ..ArchiveRecord::default() };
        let record = all.records.entry(archive.name.clone()).or_insert(created);
        record.archive = newest(&record.archive, archive);
        record.reported_ms = now_ms;
        plant!(ArchiveBaseReleasedEarly => record.base_begun = 0);
        if self.begins_base {
            record.base_begun = index;
        } else if record.archive.last_index >= record.base_begun {
            record.base_begun = 0;
        }
        all.count_report(index);
        all.save(buffer);
        done(ReportArchiveResponse {})
    }
}

impl Command for ForgetArchiveRequest {
    fn policy(&self) -> Policy<'_> {
        Policy { retry: Retry::ByClient(&self.request_id), ..Policy::housekeeping() }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::ADMINISTRATOR);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("ForgetArchive", &self.name, "")]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name(&self.name)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let mut all = Archives::load(buffer)?;
        if all.records.remove(&self.name).is_none() {
            let message =
                format!("there is no archive {:?}: `quorate archive list` shows all", self.name);
            return Err(refusal(Reason::ArchiveNotFound, message).into());
        }
        all.save(buffer);
        done(ForgetArchiveResponse {})
    }
}

impl View {
    /// The archives, ordered by name. Reads one row.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn archives(&self) -> Result<Vec<ArchiveRecord>, StoreError> {
        Ok(Archives::load(self.reader().as_ref())?.records.into_values().collect())
    }

    /// The cluster's id, for an archiver that expects this one, or any if `expected` is empty.
    ///
    /// # Errors
    /// `WRONG_IDENTITY`, or if the store cannot be read.
    pub fn archived_cluster(&self, expected: &str) -> Result<String, Error> {
        check_cluster(self.reader().as_ref(), expected)
    }

    /// Whether a report is worth an entry.
    ///
    /// # Errors
    /// As [`View::archived_cluster`].
    pub fn report_has_news(&self, report: &ReportArchiveRequest) -> Result<bool, Error> {
        self.archived_cluster(&report.cluster_id)?;
        let all = Archives::load(self.reader().as_ref())?;
        if report.begins_base {
            return Ok(true);
        }
        let Some(new) = &report.archive else { return Ok(true) };
        let Some(record) = all.records.get(&new.name) else { return Ok(true) };
        let old = &record.archive;
        let new = newest(&record.archive, new.clone());
        let is_behind = record.complete_through() < self.head()?.index || record.base_begun > 0;
        let has_more = new.last_index > old.last_index;
        let rest = Archive { last_index: old.last_index, last_time: old.last_time, ..new };
        Ok((has_more && is_behind) || rest != *old)
    }
}

#[cfg(test)]
mod tests;
