//! Reads of consumer groups.

use crate::{
    core::{
        Error, View,
        rows::{
            page::{page_size, page_start},
            tables::last_number,
            write_buffer,
        },
    },
    event::stream::{Lookup, first_unswept, load_stream},
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::Deliveries,
    group::v1::{
        Delivery, DescribeRequest, DescribeResponse, ListParkedRequest, ListParkedResponse,
        ListRequest, ListResponse,
    },
};
use quorate_store::StoreError;
use quorate_types::{LogIndex, LogTime};

use super::{
    backlog::BacklogScan,
    rows::{EntryRow, GroupRow, List, group_key, not_found},
};

/// The maximum number of bytes of events that a page of parked events reads, unless a single one is
/// larger.
const PARKED_BYTES_MAX: usize = 1 << 20;
/// The work that a list spends on events that are not counted yet, in small rows.
const LIST_WORK_MAX: u64 = 20_000;
/// The work that a fetch spends on its search for events before it is proposed, in small rows.
const LOOK_WORK_MAX: u64 = 5_000;

/// How far the waiting fetches of a group have searched for events.
#[derive(Clone, Copy, Debug, Default)]
pub struct SearchCursor {
    group: u64,
    /// The id of the group's stream. After an erasure it has another, and its versions start again.
    stream: u64,
    through: u64,
}

/// What a fetch would find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    /// Events, or at least progress towards the next one.
    Events,
    /// Nothing, for any consumer.
    Nothing,
    /// Nothing, because another consumer gets all events.
    Taken,
}

impl SearchCursor {
    /// Whether no fetch has searched yet.
    #[must_use]
    pub const fn is_new(&self) -> bool {
        self.group == 0
    }
}

impl View {
    /// `group.v1.GroupService/List`.
    pub fn groups(&self, request: &ListRequest) -> Result<ListResponse, StoreError> {
        let range = group_key(&request.prefix).prefix();
        let start = page_start(range.start, &group_key(&request.page_token));
        let size = page_size(request.page_size);
        let reader = self.reader().as_ref();
        let head = self.head()?.position;
        let is_sweeping = first_unswept(reader)?.is_some();
        let mut work_left = LIST_WORK_MAX;
        let mut response = ListResponse::default();
        for row in self.scan_visible(
            Kind::Group,
            group_key(""),
            quorate_types::KeyRange { start, end: range.end },
        ) {
            let row: GroupRow = write_buffer::decode(row?.1)?;
            if response.groups.len() == size {
                let last = response.groups.last().and_then(|last| last.group.as_ref());
                response.next_page_token = last.map(|last| last.name.clone()).unwrap_or_default();
                break;
            }
            let (progress, spent) = row.progress(reader, head, is_sweeping, work_left)?;
            work_left = work_left.saturating_sub(spent);
            response.groups.push(progress);
        }
        Ok(response)
    }

    /// `group.v1.GroupService/Describe`.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal if there is no such group.
    pub fn describe_group(&self, request: &DescribeRequest) -> Result<DescribeResponse, Error> {
        let reader = self.reader().as_ref();
        let Some(row) = write_buffer::load::<GroupRow>(reader, &group_key(&request.group))? else {
            return Err(not_found(&request.group).into());
        };
        let is_sweeping = first_unswept(reader)?.is_some();
        let consumers = row.consumers(reader)?;
        let (progress, _) =
            row.progress(reader, self.head()?.position, is_sweeping, LIST_WORK_MAX)?;
        Ok(DescribeResponse { progress: Some(progress), consumers })
    }

    /// The entry that created a group, or the last seek that moved it; 0 if that was before a
    /// restore. A seek does not move a group that is at the target and has delivered nothing since.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn group_moved_at(&self, name: &str) -> Result<Option<LogIndex>, StoreError> {
        let row = write_buffer::load::<GroupRow>(self.reader().as_ref(), &group_key(name))?;
        let id_base = self.counters()?.id_base;
        Ok(row.map(|row| LogIndex::new(row.id.saturating_sub(id_base))))
    }

    /// What a fetch of this consumer would find. `seen` keeps how far the callers have searched, so
    /// that they read each event once.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal if there is no such group, or if parked events and a
    /// full quota block it.
    pub fn availability(
        &self,
        name: &str,
        consumer: &str,
        seen: &mut SearchCursor,
    ) -> Result<Availability, Error> {
        let reader = self.reader().as_ref();
        let Some(row) = write_buffer::load::<GroupRow>(reader, &group_key(name))? else {
            return Err(not_found(name).into());
        };
        let head = self.head()?;
        if row.is_taken(consumer, head.time) {
            return Ok(Availability::Taken);
        }
        if !row.first(reader, List::Ready, 1)?.is_empty() {
            return Ok(Availability::Events);
        }
        if row.space() == 0 {
            return Ok(Availability::Nothing);
        }
        let admissible = || -> Result<_, Error> {
            Ok(if row.has_credit(reader)? { Availability::Events } else { Availability::Nothing })
        };
        if row.backlog > 0 {
            return admissible();
        }
        let stream = load_stream(reader, &row.settings.stream)?.id;
        if (seen.group, seen.stream) != (row.id, stream) {
            *seen = SearchCursor { group: row.id, stream, through: 0 };
        }
        let after = row.through.max(seen.through);
        let scan = BacklogScan { after, count_max: 1, work_max: LOOK_WORK_MAX };
        let scanned = scan.over(reader, &row.settings, head.position)?;
        if !scanned.found.is_empty() || scanned.through < scanned.last {
            return admissible();
        }
        seen.through = scanned.through;
        Ok(Availability::Nothing)
    }

    /// The contents of events that were delivered to a consumer. One that was removed since is
    /// omitted.
    pub fn deliveries(&self, given: &Deliveries) -> Result<Vec<Delivery>, StoreError> {
        let mut deliveries = Vec::with_capacity(given.deliveries.len());
        let mut lookup = Lookup::default();
        for delivery in &given.deliveries {
            let Some(event) = lookup.kept(self.reader().as_ref(), delivery.position)? else {
                continue;
            };
            deliveries.push(Delivery {
                event: Some(event.decode()?),
                attempt: delivery.attempt,
                delivery_id: delivery.delivery_id,
                reason: delivery.reason.clone(),
                park_time: None,
            });
        }
        Ok(deliveries)
    }

    /// `group.v1.GroupService/ListParked`.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal if there is no such group.
    pub fn parked(&self, request: &ListParkedRequest) -> Result<ListParkedResponse, Error> {
        let reader = self.reader().as_ref();
        let Some(row) = write_buffer::load::<GroupRow>(reader, &group_key(&request.group))? else {
            return Err(not_found(&request.group).into());
        };
        let parked = row.list(List::Parked);
        let start = parked.clone().u64(request.after.saturating_add(1));
        let size = page_size(request.page_size);
        let mut bytes = 0;
        let mut response = ListParkedResponse::default();
        let mut after = request.after;
        let mut lookup = Lookup::default();
        // Removed events count too: they stay on the list until they are swept.
        for (count, key) in reader.scan(&start, parked.prefix().end.as_deref()).enumerate() {
            let position = last_number(&key?.0)?;
            let kept = lookup.kept(reader, position)?;
            if count == size || (bytes + lookup.read_bytes > PARKED_BYTES_MAX && count > 0) {
                response.next_after = after;
                break;
            }
            after = position;
            let Some(event) = kept else { continue };
            let entry = row.entry(reader, position)?.unwrap_or_default();
            let EntryRow { attempt, delivery_id, reason, park_time_ms, .. } = entry;
            bytes += reason.len();
            let park_time = Some(LogTime::from_millis(park_time_ms).to_timestamp());
            let event = Some(event.decode()?);
            response.parked.push(Delivery { event, attempt, delivery_id, reason, park_time });
        }
        Ok(response)
    }
}
