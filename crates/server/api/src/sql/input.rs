//! The input of a query: the events that its sources select, in the order of the log.
//!
//! Like a subscription, the input reads the state until it has caught up, then the feed, and the
//! state again if it falls behind. The input holds only a position, and reads only when the query
//! asks.

use std::{collections::BTreeMap, sync::Arc};

use tokio::time::{Duration, Instant, sleep_until, timeout};

use crate::sql_pool::Pool;
use quorate_persistent_query::Batch;
use quorate_proto::{
    command::v1::{AdvanceTime, Refusal, command::Op},
    event::v1::EventFilter,
};
use quorate_replica::{Handle, streaming::catch_up, to_refusal};
use quorate_sql::Selection;
use quorate_state_machine::{Block, Error, EventPage, View};
use quorate_store::StoreError;
use quorate_types::{LogIndex, Position};

/// The approximate size of a batch, in bytes; one event may exceed it.
const BATCH_BYTES: usize = 128 << 10;

/// The maximum number of batches of the feed that one step reads.
const LIVE_BATCHES_MAX: usize = 256;

/// The delay of a query that has caught up, so that it does not wake for every write.
const IDLE_DELAY: Duration = Duration::from_millis(10);

/// How often log time advances in an idle cluster while a query follows it.
const TICK: Duration = Duration::from_secs(1);

/// The position of a query in the log.
#[derive(Debug)]
pub struct Input {
    node: Handle,
    pool: Pool,
    selections: Arc<[Selection]>,
    follows_log_time: bool,
    position: u64,
    /// The last version that was read of each stream that a source names, to detect trimming.
    versions: BTreeMap<String, u64>,
    /// If later events are not needed: the last version of each such stream at the first read.
    ends: Option<BTreeMap<String, u64>>,
    /// The id of a persistent query.
    query: Option<u64>,
    /// The feed also has events that were deleted before the query began, so a query starts without
    /// the feed.
    reads_feed: bool,
    /// When the last batch caught up, and at which log index; `None` if it did not.
    caught_up_at: Option<(Instant, LogIndex)>,
}

impl Input {
    /// Starts after a position.
    pub fn new(
        node: Handle,
        pool: &Pool,
        selections: Vec<Selection>,
        after: u64,
        follows_log_time: bool,
    ) -> Self {
        Self {
            node,
            pool: pool.clone(),
            selections: selections.into(),
            follows_log_time,
            position: after,
            versions: BTreeMap::new(),
            ends: None,
            query: None,
            reads_feed: false,
            caught_up_at: None,
        }
    }

    /// For a persistent query: removed events are reported in [`Batch::trimmed`], not as an error.
    /// With `reads_feed`, even the first batch comes from the feed if that still has it.
    pub fn of(self, query: u64, reads_feed: bool) -> Self {
        Self { query: Some(query), reads_feed, ..self }
    }

    /// Limits the query to the events that exist now; later ones may be removed unread.
    pub(crate) fn bounded(self) -> Self {
        Self { ends: Some(BTreeMap::new()), ..self }
    }

    /// Resumes a query that has read these versions on another node. No later event may be missing.
    pub(crate) fn resume_after(self, versions: Vec<(String, u64)>) -> Self {
        Self { versions: versions.into_iter().collect(), ..self }
    }

    /// The last version that was read of each named stream, in the order of the names.
    pub(crate) fn versions(&self) -> Vec<u64> {
        self.versions.values().copied().collect()
    }

    /// The position after which the next batch starts.
    pub const fn position(&self) -> u64 {
        self.position
    }

    /// The next batch; after one that has caught up, it waits until the log grows. Cancel safe.
    /// Fails if events of a named stream were removed before they were read.
    pub async fn next(&mut self) -> Result<Batch, Refusal> {
        if let Some((since, index)) = self.caught_up_at {
            sleep_until(since + IDLE_DELAY).await;
            self.wait(index).await;
        } else if let Some(until) = self.pool.rest_until() {
            sleep_until(until).await;
        }
        // Events after this head are recorded at its time or later.
        let head =
            self.node.read_intact(None, || self.node.view().head().map_err(to_refusal)).await?;
        let (mut page, trimmed) = match self.live() {
            Some(page) => (page, 0),
            None => self.history().await?,
        };
        for name in names(&self.selections, false) {
            if let Some(last) = page.events.iter().rfind(|event| event.stream == name) {
                self.versions.insert(name.to_owned(), last.version);
            }
        }
        let selections = &self.selections;
        page.events.retain(|e| selections.iter().any(|of| of.matches(&e.stream, &e.r#type)));
        let caught_up = page.through >= head.position.value();
        // The state is a moment ahead of the feed, so the end of the feed is a reason to wait too.
        self.caught_up_at = (!page.more).then(|| (Instant::now(), head.index));
        self.reads_feed |= !page.more;
        self.position = page.through;
        let time = i64::try_from(head.time_of_day().as_millis()).ok();
        let log_time = time.filter(|_| caught_up);
        Ok(Batch {
            events: page.events.into(),
            position: self.position,
            log_time,
            caught_up,
            trimmed,
        })
    }

    /// Waits for an event, or for any entry after `index` if its time matters.
    async fn wait(&self, index: LogIndex) {
        let mut feed = self.node.feed().subscribe();
        loop {
            let grown = feed.wait_for(|head| {
                head.position.value() > self.position
                    || (self.follows_log_time && head.index > index)
            });
            // The deadline survives a cancellation, because it counts from the last batch.
            let delay_end = self.caught_up_at.map_or(Duration::ZERO, |(since, _)| since.elapsed());
            if self.follows_log_time && delay_end >= TICK && self.pool.claim_tick(TICK) {
                let node = self.node.clone();
                // After a failure, the next tick tries again.
                tokio::spawn(async move {
                    node.propose(Op::AdvanceTime(AdvanceTime {}), Some(Instant::now() + TICK)).await
                });
            }
            if timeout(if delay_end < TICK { TICK - delay_end } else { TICK }, grown).await.is_ok()
            {
                return;
            }
        }
    }

    /// The next events of the selected streams from the feed, if it still has them.
    fn live(&self) -> Option<EventPage> {
        if !self.reads_feed {
            return None;
        }
        let batches =
            self.node.feed().after_position(Position::new(self.position), LIVE_BATCHES_MAX)?;
        let more = batches.len() == LIVE_BATCHES_MAX;
        let mut page = EventPage { through: self.position, more, ..EventPage::default() };
        let mut bytes = 0;
        for batch in &batches {
            for event in batch.events.iter().flat_map(Block::events) {
                if event.position <= self.position {
                    continue;
                }
                if bytes >= BATCH_BYTES {
                    return Some(EventPage { through: event.position - 1, more: true, ..page });
                }
                let (stream, kind) = (event.stream(), event.kind());
                if self.selections.iter().any(|of| of.stream == stream || of.matches(stream, kind))
                {
                    bytes += event.size();
                    // The read of history reports a failure.
                    page.events.push(event.decode().ok()?);
                }
            }
            page.through = batch.position.value();
        }
        Some(page)
    }

    /// The next events of the selected streams from the state, with [`Batch::trimmed`].
    async fn history(&mut self) -> Result<(EventPage, u64), Refusal> {
        let (node, selections) = (self.node.clone(), Arc::clone(&self.selections));
        let (after, mut versions) = (self.position, self.versions.clone());
        let query = self.query;
        let mut ends = self.ends.clone();
        let read = move || -> Result<_, Error> {
            let view = node.view();
            let page = read_page(&view, &selections, after)?;
            if let Some(query) = query {
                return Ok((page, versions, ends, view.query_trimmed(query)?));
            }
            for name in names(&selections, false) {
                let bounds = view.stream_bounds(name)?;
                let read =
                    *versions.entry(name.to_owned()).or_insert(bounds.first.saturating_sub(1));
                let end =
                    ends.as_mut().map(|ends| *ends.entry(name.to_owned()).or_insert(bounds.last));
                if end.is_none_or(|end| read < end)
                    && let Err(mut refusal) = bounds.start(name, read + 1)
                {
                    refusal.message = format!(
                        "events of stream {name:?} before version {} were removed before the query \
                         read them: keep them longer, and start the query again",
                        bounds.first
                    );
                    return Err(refusal.into());
                }
                if !page.more {
                    versions.insert(name.to_owned(), bounds.last);
                }
            }
            Ok((page, versions, ends, 0))
        };
        let (page, versions, ends, trimmed) = catch_up(&self.node, read).await?;
        (self.versions, self.ends) = (versions, ends);
        Ok((page, trimmed))
    }
}

/// At least the selected events after a position, and all those of named streams.
fn read_page(view: &View, selections: &[Selection], after: u64) -> Result<EventPage, StoreError> {
    let (named, prefixes) = (names(selections, false), names(selections, true));
    let mut page = match view.merged_page(&named, &prefixes, after, BATCH_BYTES)? {
        Some(page) => page,
        None => {
            let filter = |of: &Selection| EventFilter {
                stream_prefix: of.stream.clone(),
                types: if of.prefix { of.types.clone() } else { Vec::new() },
                tags: Vec::new(),
            };
            let filters: Vec<_> = selections.iter().map(filter).collect();
            let all = quorate_state_machine::Selection { filters: &filters, ..Default::default() };
            view.event_page(&all, after + 1, usize::MAX, BATCH_BYTES)?
        }
    };
    if !page.more {
        page.through = after.max(view.head()?.position.value());
    }
    Ok(page)
}

/// The prefixes of the selections, or else their whole names.
fn names(selections: &[Selection], prefix: bool) -> Vec<&str> {
    selections.iter().filter(|of| of.prefix == prefix).map(|of| of.stream.as_str()).collect()
}
