//! Simulated watches and subscriptions, with the cursors of the real program: they poll
//! occasionally, lose their connection, switch to other nodes and resume like the client library.
//!
//! Some watches get responses that are so small that each change of a revision arrives separately.

use std::sync::Arc;

use crate::{
    answers::text,
    history::{Event, Line},
    invariants::Broken,
    world::{
        World, WorldEvent,
        actors::streams::{
            KEY, LiveEnd, NodeState, PIECES_BYTES, RANGE_END, Reader, Readers, Watch, What,
        },
    },
};
use quorate_client::{Disposition, Resume as _};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    kv::v1::{KvEvent, WatchRequest, WatchResponse, kv_event::Kind},
};
use quorate_replica::{
    FeedHead,
    streaming::{Changes, Events, Update},
};
use quorate_state_machine::{Keyspace, catch_refusal};
use quorate_types::{Duration, KeyRange, LogIndex, Position, Revision};

impl World {
    pub(in crate::world) fn begin_readers(&mut self) {
        for reader in 0..self.readers.readers.len() {
            self.look_later(reader);
        }
    }

    fn look_later(&mut self, reader: usize) {
        // Usually often enough to be live, sometimes late enough to fall behind.
        let most = if self.readers.rng.below(10) == 0 { 3_000 } else { 150 };
        let span = Duration::from_millis(1 + self.readers.rng.below(most));
        self.after(span, WorldEvent::Reader { reader });
    }

    pub(in crate::world) fn reader_looks(&mut self, at: usize) -> Result<(), Broken> {
        self.look_later(at);
        let nodes = self.nodes.len();
        let Readers { readers, rng, .. } = &mut self.readers;
        let reader = &mut readers[at];
        reader.stays = reader.stays.saturating_sub(1);
        let boot = self.nodes[reader.node].process.as_ref().map_or(0, |process| process.boot);
        if boot != reader.boot || boot == 0 || reader.stays == 0 {
            reader.what.hang_up();
            reader.node = usize::try_from(rng.below(nodes as u64)).expect("a few nodes");
            reader.stays = 1 + rng.below(100);
        }
        let node = reader.node;
        let Some(process) = self.nodes[node].process.as_deref() else { return Ok(()) };
        if self.nodes[node].paused_until.is_some() {
            return Ok(());
        }
        let place =
            NodeState { store: Arc::clone(&process.current), feed: Arc::clone(&process.feed) };
        self.readers.readers[at].boot = process.boot;
        if self.refuses_reader(at)? {
            return Ok(());
        }
        if !self.readers.readers[at].what.is_open() {
            self.open_reader(at, place.clone());
        }
        let head = place.feed.head();
        self.find_live_end(at, head);
        self.read(at, &head)
    }

    fn open_reader(&mut self, at: usize, place: NodeState) {
        let time = self.now.as_nanos();
        let number = at as u64 + 1;
        let (committed, _) = self.checks.last_committed();
        let Readers { readers, breaks, .. } = &mut self.readers;
        let reader = &mut readers[at];
        reader.committed = committed;
        reader.live_end = LiveEnd::Unknown;
        let line = match &mut reader.what {
            What::Watch(watch) => {
                let WatchRequest { key, range_end, start_revision, .. } = watch.client.request();
                let after = Revision::new(*start_revision).previous();
                let bytes = PIECES_BYTES[breaks.below(3) as usize];
                let changes =
                    Changes::new(place, Keyspace::User, KeyRange::from_wire(key, range_end))
                        .with_prev(breaks.below(2) == 0)
                        .with_piece_bytes(bytes);
                watch.cursor = Some(changes.core_catching_up(after));
                if std::mem::replace(&mut watch.begun, true) {
                    watch.client.reopened();
                    return;
                }
                let key = KEY.to_owned();
                let range_end = RANGE_END.to_owned();
                let after = after.value();
                Line::WatchBegins { time, watch: number, key, range_end, after }
            }
            What::Subscription { stream, from, cursor, .. } => {
                *cursor = Some(Events::new(place, stream, Vec::new()).core_starting_at(*from));
                let stream = (*stream).to_owned();
                let from = *from;
                Line::SubscriptionBegins { time, subscription: number, stream, from }
            }
        };
        self.recorder.line(line);
    }

    /// Makes the node of a reader query the live end, as real streams do.
    fn find_live_end(&mut self, at: usize, head: FeedHead) {
        let reader = &mut self.readers.readers[at];
        if !reader.what.wants_confirmation() {
            return;
        }
        match reader.live_end {
            LiveEnd::Unknown => {
                let node = reader.node;
                let asked = self.ask_read_index(node, at);
                self.readers.readers[at].live_end = LiveEnd::Asked(asked);
            }
            LiveEnd::At(index) if index <= head.index => {
                reader.live_end = LiveEnd::Unknown;
                reader.what.confirm(head);
            }
            LiveEnd::Asked(_) | LiveEnd::At(_) => {}
        }
    }

    /// Handles the response to such a query; `None` if there is none.
    pub(in crate::world) fn live_end_found(
        &mut self,
        at: usize,
        sequence: u64,
        index: Option<LogIndex>,
    ) {
        let reader = &mut self.readers.readers[at];
        if reader.live_end == LiveEnd::Asked(sequence) {
            reader.live_end = index.map_or(LiveEnd::Unknown, LiveEnd::At);
        }
    }

    /// Checks that a reader that has caught up has everything that was committed when the stream
    /// began.
    fn check_caught_up(&self, at: usize, head: &FeedHead, caught_up: bool) -> Result<(), Broken> {
        let Reader { node, committed, .. } = self.readers.readers[at];
        if !caught_up || head.index >= committed {
            return Ok(());
        }
        let message = format!(
            "n{} told reader {} at {:?} that it has caught up; {committed:?} was committed when \
             its stream began",
            node + 1,
            at + 1,
            head.index
        );
        Err(Broken::new("caught-up-is-current", message))
    }

    fn read(&mut self, at: usize, head: &FeedHead) -> Result<(), Broken> {
        loop {
            let readable = "memory is readable";
            match &mut self.readers.readers[at].what {
                What::Watch(Watch { cursor: Some(cursor), .. }) => {
                    match catch_refusal(cursor.poll(head)).expect(readable) {
                        Ok(Some(update)) => {
                            self.check_caught_up(at, head, update.caught_up)?;
                            self.watch_delivered(at, update.into())?;
                        }
                        Ok(None) => return Ok(()),
                        Err(refusal) => return self.watch_refused(at, &refusal),
                    }
                }
                What::Subscription { cursor: Some(cursor), .. } => {
                    match catch_refusal(cursor.poll(head)).expect(readable) {
                        Ok(Some(update)) => {
                            self.check_caught_up(at, head, update.caught_up)?;
                            self.subscription_delivered(at, update)?;
                        }
                        Ok(None) => return Ok(()),
                        Err(refusal) => {
                            let message =
                                format!("a subscription was refused: {}", refusal.message);
                            return Err(Broken::new("subscription-goes-on", message));
                        }
                    }
                }
                _ => return Ok(()),
            }
            if self.readers.breaks.below(12) == 0 {
                self.readers.readers[at].what.hang_up();
                return Ok(());
            }
        }
    }

    fn watch_delivered(&mut self, at: usize, mut response: WatchResponse) -> Result<(), Broken> {
        let time = self.now.as_nanos();
        let number = at as u64 + 1;
        if response.fell_behind {
            self.counts.count("watch fell behind");
        }
        if response.fragment {
            self.counts.count("watch told a revision in parts");
        }
        let What::Watch(watch) = &mut self.readers.readers[at].what else { return Ok(()) };
        if watch.client.advance(&mut response) == Disposition::Skip {
            return Ok(());
        }
        let WatchResponse { events, revision, fragment, .. } = response;
        let of = |event: &KvEvent| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        for (n, event) in events.iter().enumerate() {
            watch.check_replaced(event)?;
            let kv = event.kv.clone().unwrap_or_default();
            self.recorder.line(Line::WatchDelivered {
                time,
                watch: number,
                key: text(&kv.key),
                value: (event.kind() == Kind::Put).then(|| text(&kv.value)),
                revision: kv.mod_revision,
                last: events.get(n + 1).map_or(!fragment, |next| of(next) != kv.mod_revision),
            });
        }
        if !fragment {
            self.recorder.line(Line::WatchProgress { time, watch: number, revision });
        }
        Ok(())
    }

    fn watch_refused(&mut self, at: usize, refusal: &Refusal) -> Result<(), Broken> {
        let through = refusal.metadata.get("compact_revision").and_then(|at| at.parse().ok());
        let (Reason::Compacted, Some(through)) = (refusal.reason(), through) else {
            let message = format!("a watch was refused: {}", refusal.message);
            return Err(Broken::new("watch-goes-on", message));
        };
        self.counts.count("watch met a compaction");
        let time = self.now.as_nanos();
        let watch = at as u64 + 1;
        self.recorder.line(Line::WatchCompacted { time, watch, through });
        // As etcd's clients do, some continue with the compact revision itself.
        let after = through - u64::from(self.plan.settings.leases);
        self.readers.readers[at].what = Watch::after(after);
        Ok(())
    }

    fn subscription_delivered(
        &mut self,
        at: usize,
        update: Update<Events<NodeState>>,
    ) -> Result<(), Broken> {
        let time = self.now.as_nanos();
        let subscription = at as u64 + 1;
        if update.fell_behind {
            self.counts.count("subscription fell behind");
        }
        let events = update.items.iter().map(|event| event.decode().expect("a block is intact"));
        let events: Vec<_> = events.collect();
        for event in &events {
            let event = Event::from(event.clone());
            self.recorder.line(Line::SubscriptionDelivered { time, subscription, event });
        }
        let Readers { readers, replay, .. } = &mut self.readers;
        if let What::Subscription { stream, from, projected, .. } = &mut readers[at].what {
            if stream.is_empty() {
                projected.delivered(&events, update.read_position.position.value(), replay)?;
            }
            *from = match update.items.last() {
                Some(last) if stream.is_empty() => last.position + 1,
                Some(last) => last.version + 1,
                None => *from,
            };
        }
        Ok(())
    }

    /// Whether every reader has received everything that the nodes have.
    pub(in crate::world) fn readers_caught_up(&self) -> bool {
        let heads = self.nodes.iter().filter_map(|node| Some(node.process.as_ref()?.feed.head()));
        let head = heads.max_by_key(|head| head.index).unwrap_or_default();
        self.readers.readers.iter().all(|reader| match &reader.what {
            What::Watch(Watch { cursor: Some(cursor), .. }) => {
                cursor.read_position().revision >= head.kv_revision
            }
            What::Subscription { cursor: Some(cursor), .. } => {
                cursor.read_position().position >= head.position || head.position == Position::ZERO
            }
            _ => false,
        })
    }
}
