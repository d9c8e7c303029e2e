//! Finds the events that wait for a consumer or an operator, in pages of bounded work. No command
//! depends on this file.

use super::{
    backlog::{BacklogScan, row_work},
    rows::{GroupRow, List, State, group_key},
};
use crate::core::{View, decode, rows::block::Block};
use quorate_store::StoreError;
use quorate_types::{LogTime, Position};

/// A page ends after this much work, in small rows.
const PAGE_WORK_MAX: u64 = 2_000;
/// The work of the search for a group's next event.
const SEARCH_WORK_MAX: u64 = 500;
/// So many of a group's deliveries and delays are examined for one that is in flight.
const DUE_EXAMINED: usize = 16;

/// The oldest event that a consumer could get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OldestEvent {
    /// A number that stays the same until the group passes the event.
    pub mark: u64,
    /// The time of day of its append; `None` if a bounded search has not found it.
    pub time: Option<LogTime>,
}

/// A consumer group with waiting, parked or missed events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupBacklog {
    /// The group's name.
    pub name: String,
    /// Its stream; empty if it reads several.
    pub stream: String,
    /// How many counted events are neither settled nor parked.
    pub lag: u64,
    /// The oldest that waits for a consumer. Those in flight or delayed do not.
    pub oldest: Option<OldestEvent>,
    /// Whether a consumer has an event, while others wait.
    pub is_working: bool,
    /// How many events are parked.
    pub parked_count: u64,
    /// The time of day at which the first of them was parked.
    pub parked_since: Option<LogTime>,
    /// Why it was parked.
    pub parked_reason: String,
    /// How many events were ever removed before the group had settled them.
    pub missed_count: u64,
}

impl View {
    /// The backlogs of at most `count_max` groups from a name on, and the name at which the next page starts.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn group_backlogs(
        &self,
        from: &[u8],
        count_max: usize,
    ) -> Result<(Vec<GroupBacklog>, Option<Vec<u8>>), StoreError> {
        let reader = self.reader().as_ref();
        let all = group_key("").prefix();
        let mut found = Vec::new();
        let mut work = 0;
        for (count, row) in reader.scan(&group_key("").raw(from), all.end.as_deref()).enumerate() {
            let (key, value) = row?;
            if count == count_max || work >= PAGE_WORK_MAX {
                return Ok((found, Some(key[1..].to_vec())));
            }
            work += row_work(value.len());
            let row: GroupRow = decode(value)?;
            let oldest = self.oldest_event(&row, &mut work)?;
            if oldest.is_none() && row.parked_count == 0 && row.missed_count == 0 {
                continue;
            }
            let entries = |list, count_max| -> Result<Vec<_>, StoreError> {
                let positions = row.first(reader, list, count_max)?.into_iter();
                positions.filter_map(|position| row.entry(reader, position).transpose()).collect()
            };
            let due = entries(List::Due, if oldest.is_some() { DUE_EXAMINED } else { 0 })?;
            let parked = entries(List::Parked, usize::from(row.parked_count > 0))?;
            work += 2 * (due.len() + parked.len()) as u64;
            found.push(GroupBacklog {
                lag: row.open_count + row.backlog,
                oldest,
                is_working: due.iter().any(|entry| entry.state() == State::InFlight),
                parked_count: row.parked_count,
                parked_since: parked.first().map(|entry| LogTime::from_millis(entry.park_time_ms)),
                parked_reason: parked.into_iter().map(|entry| entry.reason).collect(),
                missed_count: row.missed_count,
                name: row.settings.name,
                stream: row.settings.stream,
            });
        }
        Ok((found, None))
    }

    fn oldest_event(
        &self,
        row: &GroupRow,
        work: &mut u64,
    ) -> Result<Option<OldestEvent>, StoreError> {
        let reader = self.reader().as_ref();
        let mut position = None;
        if row.open_count > 0 {
            position = row.first(reader, List::Ready, 1)?.pop();
        }
        if position.is_none() && row.backlog > 0 {
            let scan = BacklogScan { after: row.through, count_max: 1, work_max: SEARCH_WORK_MAX };
            let scanned = scan.over(reader, &row.settings, self.head()?.position)?;
            *work += scanned.work;
            position = scanned.found.first().map(|(_, position)| Position::value(*position));
            if position.is_none() {
                return Ok(Some(OldestEvent { mark: row.through, time: None }));
            }
        }
        let Some(mark) = position else { return Ok(None) };
        let block = Block::around(reader, mark)?;
        *work += row_work(block.as_ref().map_or(0, Block::stored_bytes));
        Ok(Some(OldestEvent { mark, time: block.as_ref().map(Block::record_time) }))
    }
}
