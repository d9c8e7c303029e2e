//! The input of a query: the events that its sources select, in the order of the log.
//!
//! Like a subscription, the input reads the state until it has caught up, then the feed, and the
//! state again if it falls behind. The input holds only a position, and reads only when the query
//! asks. A materialized view, and a query that reads one, sleeps until its own input changes, and then
//! reads without a delay.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
};

use tokio::time::{Duration, Instant, sleep_until, timeout};

use crate::sql_pool::Pool;
use quorate_persistent_query::{Batch, EventReader, Partitions, ViewReader};
use quorate_proto::{
    command::v1::{AdvanceTime, Reason, Refusal, ViewCursor, command::Op},
    refusal, split_partition,
};
use quorate_replica::{Handle, streaming::catch_up};
use quorate_sql::Selection;
use quorate_state_machine::{Block, Error, EventPage, Head, StoredEvent};
use quorate_types::{KeyRange, LogIndex, Position};

/// The approximate size of a batch, in bytes; one atomic write may exceed it.
const BATCH_BYTES: usize = 128 << 10;

/// The maximum number of batches of the feed that one step reads.
const LIVE_BATCHES_MAX: usize = 256;

/// The delay of a query that has caught up, so that it does not wake for every write.
const IDLE_DELAY: Duration = Duration::from_millis(10);

/// How often log time advances in an idle cluster while a query follows it.
const TICK: Duration = Duration::from_secs(1);

/// The shortest time between two batches that only have a later log time, for an input that sleeps.
const TIME_DELAY: Duration = Duration::from_millis(250);

/// A commit of a view is an entry like any other, so its readers look at the state after each. In a
/// busy log, they do so only this often in each interval.
const VIEW_CHECKS_MAX: u32 = 5;
const VIEW_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Events, before the sources select among them.
#[derive(Default)]
struct Page {
    events: EventPage<StoredEvent>,
    partitions: Partitions,
    /// [`Batch::trimmed`] and [`Batch::removed_tombstone`].
    trimmed: u64,
    tombstone: u64,
}

/// The position of a query in the log.
#[derive(Debug)]
pub struct Input {
    node: Handle,
    pool: Pool,
    reader: EventReader,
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
    views: ViewReader,
    /// Whether only its own input wakes the query.
    sleeps: bool,
    /// The position through which the last batch had all events; `None` if some wait for a view.
    scanned: Option<u64>,
}

impl Input {
    /// Starts after a position.
    pub fn new(
        node: Handle,
        pool: &Pool,
        reader: EventReader,
        after: u64,
        follows_log_time: bool,
    ) -> Self {
        Self {
            node,
            pool: pool.clone(),
            reader,
            follows_log_time,
            position: after,
            versions: BTreeMap::new(),
            ends: None,
            query: None,
            reads_feed: false,
            caught_up_at: None,
            views: ViewReader::default(),
            sleeps: false,
            scanned: None,
        }
    }

    /// For a persistent query: removed events are reported in [`Batch::trimmed`], not as an error.
    /// With `reads_feed`, even the first batch comes from the feed if that still has it.
    pub fn of(self, query: u64, reads_feed: bool) -> Self {
        Self { query: Some(query), reads_feed, ..self }
    }

    /// For a materialized view, which needs no position beyond its own input.
    pub fn sleeping(self, sleeps: bool) -> Self {
        Self { sleeps, ..self }
    }

    /// Merges the changes of views into the next batches.
    pub fn set_views(&mut self, views: ViewReader) {
        self.sleeps |= !views.is_empty();
        self.views = views;
    }

    /// Limits the query to the events that exist now; later ones may be removed unread.
    pub(crate) fn bounded(self) -> Self {
        Self { ends: Some(BTreeMap::new()), ..self }
    }

    /// Resumes a query that has read these versions on another node. No later event may be missing.
    pub(crate) fn resume_after(self, versions: BTreeMap<String, u64>) -> Self {
        Self { versions, ..self }
    }

    /// The last version that was read of each named stream.
    pub(crate) fn versions(&self) -> BTreeMap<String, u64> {
        self.versions.clone()
    }

    /// How far the materialized views were read.
    pub(crate) fn cursors(&self) -> &[ViewCursor] {
        self.views.cursors()
    }

    /// The position after which the next batch starts.
    pub const fn position(&self) -> u64 {
        self.position
    }

    /// The next batch; after one that has caught up, it waits until the log grows. Cancel safe.
    /// Fails if events of a named stream were removed before they were read.
    pub async fn next(&mut self) -> Result<Batch, Refusal> {
        if let Some((since, index)) = self.caught_up_at {
            if self.sleeps {
                self.sleep(since, index).await;
            } else {
                sleep_until(since + IDLE_DELAY).await;
                self.wait(index).await;
            }
        }
        // Events after this head are recorded at its time or later.
        let head = self.head().await?;
        let Page { events: page, partitions, trimmed, tombstone } = match self.live() {
            Some(events) => {
                let partitions = self.node.read(None, |view| self.reader.partitions(view)).await?;
                Page { events, partitions, ..Page::default() }
            }
            None => self.history().await?,
        };
        // The page may have events after the first head.
        let time_max = if head.time_offset.is_zero() {
            None
        } else {
            i64::try_from(self.head().await?.time_of_day().as_millis()).ok()
        };
        let is_named = |event: &&StoredEvent| {
            let topic = partitions.topic_of(event.stream());
            self.reader
                .selections()
                .iter()
                .any(|of| !of.prefix && of.has_stream(event.stream(), topic))
        };
        // The state machine records what a persistent query misses.
        let named = match self.query {
            Some(_) => Vec::new(),
            None => page.events.iter().filter(is_named).cloned().collect(),
        };
        let EventPage { through, more, .. } = page;
        let is_at_head = through >= head.position.value();
        let time = i64::try_from(head.time_of_day().as_millis()).ok();
        let mut batch = Batch {
            log_time: if is_at_head { time } else { None },
            time_max,
            // The events that the feed lacks may never wake an input that sleeps.
            caught_up: is_at_head || (self.sleeps && !more),
            trimmed,
            removed_tombstone: tombstone,
            ..self.reader.select(page, partitions)
        };
        if !self.views.is_empty() {
            let node = self.node.clone();
            let views = self.views.clone();
            let after = self.position;
            let merge = move || Ok(views.read(&node.view(), after, batch, BATCH_BYTES)?);
            batch = catch_up(&self.node, merge).await?;
        }
        if let Some(gap) = batch.gap.as_ref()
            && self.query.is_none()
        {
            return Err(refusal(Reason::QueryFailed, format!("{gap}: start the query again")));
        }
        self.record_versions(&named, batch.position);
        // The state is a moment ahead of the feed, so the end of the feed is a reason to wait too.
        self.caught_up_at = (!batch.more).then(|| (Instant::now(), head.index));
        self.reads_feed |= !more;
        self.scanned = Some(batch.position).filter(|&position| position >= through);
        self.position = batch.position;
        self.views = batch.views.clone();
        Ok(batch)
    }

    /// Records how far the streams of these events are read. The merge with views may have ended their
    /// batch early, at `position`.
    fn record_versions(&mut self, events: &[StoredEvent], position: u64) {
        let (read, waiting) =
            events.split_at(events.partition_point(|event| event.position <= position));
        let mut versions = BTreeMap::new();
        versions.extend(read.iter().map(|event| (event.stream(), event.version)));
        versions.extend(waiting.iter().rev().map(|event| (event.stream(), event.version - 1)));
        self.versions
            .extend(versions.into_iter().map(|(stream, version)| (stream.to_owned(), version)));
    }

    async fn head(&self) -> Result<Head, Refusal> {
        self.node.read(None, |view| view.head()).await
    }

    /// Waits until the query has input, or its time is due. Other writes cost it nothing, unless it
    /// reads views.
    async fn sleep(&self, since: Instant, index: LogIndex) {
        let events = async {
            self.wait_for_events().await;
            if !self.views.is_empty() {
                self.wait_for_views(true).await;
            }
        };
        let time = async {
            sleep_until(since + TIME_DELAY).await;
            self.wait(index).await;
        };
        tokio::select! {
            () = events => {}
            () = self.wait_for_views(false), if !self.views.is_empty() => {}
            () = time, if self.follows_log_time => {}
        }
    }

    /// Waits until a selected stream may have an event that the query has not read.
    async fn wait_for_events(&self) {
        let feed = self.node.feed();
        let mut streams = Vec::new();
        for Selection { stream, prefix, .. } in self.reader.selections() {
            if *prefix {
                streams.push(KeyRange::prefix(stream.as_bytes()));
            } else {
                // The name may be that of a topic, now or later.
                streams.push(KeyRange::single(stream.as_bytes()));
                streams.push(KeyRange::prefix(format!("{stream}:").as_bytes()));
            }
        }
        if streams.is_empty() {
            return pending().await;
        }
        let is_read =
            |of: &Block| streams.iter().any(|range| range.contains(of.stream().as_bytes()));
        let Some(mut after) = self.scanned.map(Position::new) else { return };
        while let Some(batches) = feed.after_position(after, LIVE_BATCHES_MAX)
            && !batches.iter().flat_map(|batch| &batch.events).any(is_read)
        {
            after = batches.last().map_or(after, |last| last.position);
            feed.appended_in(&streams, after).await;
        }
    }

    /// Waits until the views let the query continue. The next read reports a failure.
    async fn wait_for_views(&self, has_events: bool) {
        let mut feed = self.node.feed().subscribe();
        loop {
            let until = Instant::now() + VIEW_CHECK_INTERVAL;
            for _ in 0..VIEW_CHECKS_MAX {
                feed.mark_unchanged();
                let has_news = self.views.has_news(&self.node.view(), self.position, has_events);
                if has_news.unwrap_or(true) || feed.changed().await.is_err() {
                    return;
                }
            }
            sleep_until(until).await;
        }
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
            let idle_for = self.caught_up_at.map_or(Duration::ZERO, |(since, _)| since.elapsed());
            if self.follows_log_time && idle_for >= TICK && self.pool.claim_tick(TICK) {
                let node = self.node.clone();
                // After a failure, the next tick tries again.
                tokio::spawn(async move {
                    node.propose(Op::AdvanceTime(AdvanceTime {}), Some(Instant::now() + TICK)).await
                });
            }
            if timeout(if idle_for < TICK { TICK - idle_for } else { TICK }, grown).await.is_ok() {
                return;
            }
        }
    }

    /// The next events of the selected streams from the feed, if it still has them.
    fn live(&self) -> Option<EventPage<StoredEvent>> {
        if !self.reads_feed {
            return None;
        }
        let batches =
            self.node.feed().after_position(Position::new(self.position), LIVE_BATCHES_MAX)?;
        let more = batches.len() == LIVE_BATCHES_MAX;
        let mut page = EventPage { through: self.position, more, ..EventPage::default() };
        let mut bytes = 0;
        for batch in &batches {
            for block in
                batch.events.iter().filter(|block| *block.positions().end() > self.position)
            {
                if bytes >= BATCH_BYTES && block.write_position() == *block.positions().start() {
                    return Some(EventPage {
                        through: block.write_position() - 1,
                        more: true,
                        ..page
                    });
                }
                // Whether the stream really is a partition is checked afterwards.
                let (topic, _) = split_partition(block.stream());
                if self
                    .reader
                    .selections()
                    .iter()
                    .any(|of| of.has_stream(block.stream(), Some(topic)))
                {
                    let before = page.events.len();
                    page.events
                        .extend(block.events().filter(|event| event.position > self.position));
                    bytes += block.stored_bytes() + size_of_val(&page.events[before..]);
                }
            }
            page.through = batch.position.value();
        }
        Some(page)
    }

    /// The next events of the selected streams from the state, and what is missing there.
    async fn history(&mut self) -> Result<Page, Refusal> {
        let node = self.node.clone();
        let reader = self.reader.clone();
        let after = self.position;
        let mut versions = self.versions.clone();
        let query = self.query;
        let mut ends = self.ends.clone();
        let read = move || -> Result<_, Error> {
            let view = node.view();
            let events = reader.page(&view, after, BATCH_BYTES)?;
            let mut page =
                Page { events, partitions: reader.partitions(&view)?, ..Page::default() };
            if let Some(query) = query {
                page.trimmed = view.query_trimmed(query)?;
                page.tombstone = view.query_removed_tombstone(query)?;
                return Ok((page, versions, ends));
            }
            // The partitions of a topic that was deleted meanwhile are checked too.
            let named = reader.named_streams(&view)?.into_iter().chain(versions.keys().cloned());
            for name in &BTreeSet::from_iter(named) {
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
                if !page.events.more {
                    versions.insert(name.to_owned(), bounds.last);
                }
            }
            Ok((page, versions, ends))
        };
        let (page, versions, ends) = catch_up(&self.node, read).await?;
        self.versions = versions;
        self.ends = ends;
        Ok(page)
    }
}
