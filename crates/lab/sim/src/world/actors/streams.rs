//! The state of the simulated watches and subscriptions.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use crate::{
    answers::text,
    invariants::Broken,
    plan::Settings,
    store::SimStore,
    world::actors::projections::{Projected, Replay},
};
use quorate_client::Watching;
use quorate_proto::kv::v1::{KvEvent, WatchRequest, kv_event::Kind};
use quorate_replica::{
    Feed, FeedHead,
    streaming::{Changes, CursorCore, Events, Local},
};
use quorate_state_machine::View;
use quorate_types::{LogIndex, Rng};

/// The prefix of the keys that a watch covers: all keys of a workload.
pub(in crate::world) const KEY: &str = "k";
pub(in crate::world) const RANGE_END: &str = "l";
/// The maximum size of a response to a watch: one change, a few, or as in a real node.
pub(in crate::world) const PIECES_BYTES: [usize; 3] = [1, 500, 512 * 1024];
/// The stream of some subscriptions; the others subscribe to all streams.
pub(in crate::world) const STREAM: &str = "e0";

/// A node's state and feed, as used by its services.
#[derive(Clone, Debug)]
pub(in crate::world) struct NodeState {
    pub(in crate::world) store: Arc<Mutex<Arc<SimStore>>>,
    pub(in crate::world) feed: Arc<Feed>,
}

impl Local for NodeState {
    fn view(&self) -> View {
        View::new(self.store.lock().unwrap_or_else(PoisonError::into_inner).readable())
    }

    fn feed(&self) -> &Feed {
        &self.feed
    }
}

/// All readers: watches first, then as many subscriptions.
#[derive(Debug)]
pub(in crate::world) struct Readers {
    pub(in crate::world) readers: Vec<Reader>,
    pub(in crate::world) rng: Rng,
    /// Random numbers for closing connections and for how a watch is served.
    pub(in crate::world) breaks: Rng,
    /// What a projection's view must be.
    pub(in crate::world) replay: Replay,
}

#[derive(Debug)]
pub(in crate::world) struct Reader {
    pub(in crate::world) what: What,
    pub(in crate::world) node: usize,
    /// The process to which the cursor belongs.
    pub(in crate::world) boot: u64,
    /// After how many polls it switches to another node.
    pub(in crate::world) stays: u64,
    /// The committed index when its stream began.
    pub(in crate::world) committed: LogIndex,
    /// What its node knows about the live end.
    pub(in crate::world) live_end: LiveEnd,
}

/// The state of the query for the live end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::world) enum LiveEnd {
    Unknown,
    /// This call of the node queries it.
    Asked(u64),
    /// The end is reached when this entry is applied.
    At(LogIndex),
}

#[derive(Debug)]
pub(in crate::world) enum What {
    Watch(Watch),
    Subscription {
        stream: &'static str,
        from: u64,
        cursor: Option<CursorCore<Events<NodeState>>>,
        projected: Projected,
    },
}

/// A client's watch of keys.
#[derive(Debug)]
pub(in crate::world) struct Watch {
    /// Its position for resuming.
    pub(in crate::world) client: Watching,
    pub(in crate::world) cursor: Option<CursorCore<Changes<NodeState>>>,
    /// Whether its start was recorded in the history.
    pub(in crate::world) begun: bool,
    /// The last delivered revision and value of each key.
    pub(in crate::world) delivered: BTreeMap<String, (u64, Option<String>)>,
}

impl Watch {
    pub(in crate::world) fn after(revision: u64) -> What {
        let request = WatchRequest {
            key: KEY.into(),
            range_end: RANGE_END.into(),
            start_revision: revision + 1,
            ..Default::default()
        };
        let client = Watching::new(request);
        What::Watch(Self { client, cursor: None, begun: false, delivered: BTreeMap::new() })
    }

    /// Checks that the replaced version in a change is the one that was delivered before.
    pub(in crate::world) fn check_replaced(&mut self, event: &KvEvent) -> Result<(), Broken> {
        let kv = event.kv.clone().unwrap_or_default();
        let key = text(&kv.key);
        let value = (event.kind() == Kind::Put).then(|| text(&kv.value));
        let before = self.delivered.insert(key.clone(), (kv.mod_revision, value));
        if let (Some(prev), Some(before)) = (&event.prev_kv, before)
            && (prev.mod_revision, Some(text(&prev.value))) != before
        {
            let prev = (prev.mod_revision, text(&prev.value));
            let message = format!(
                "{key} was reported as {before:?}, and then its previous value as {prev:?}"
            );
            return Err(Broken::new("watch-replaced", message));
        }
        Ok(())
    }
}

impl What {
    pub(in crate::world) fn hang_up(&mut self) {
        match self {
            Self::Watch(watch) => watch.cursor = None,
            Self::Subscription { cursor, .. } => *cursor = None,
        }
    }

    pub(in crate::world) const fn is_open(&self) -> bool {
        match self {
            Self::Watch(watch) => watch.cursor.is_some(),
            Self::Subscription { cursor, .. } => cursor.is_some(),
        }
    }

    pub(in crate::world) const fn wants_confirmation(&self) -> bool {
        match self {
            Self::Watch(Watch { cursor: Some(cursor), .. }) => cursor.wants_confirmation(),
            Self::Subscription { cursor: Some(cursor), .. } => cursor.wants_confirmation(),
            _ => false,
        }
    }

    pub(in crate::world) const fn confirm(&mut self, head: FeedHead) {
        match self {
            Self::Watch(Watch { cursor: Some(cursor), .. }) => cursor.confirm(head),
            Self::Subscription { cursor: Some(cursor), .. } => cursor.confirm(head),
            _ => {}
        }
    }
}

impl Readers {
    pub(in crate::world) fn new(settings: &Settings, rng: &Rng) -> Self {
        let own = rng.stream("readers");
        let breaks = rng.stream("readers' connections");
        let watch = |_| Watch::after(0);
        let subscription = |n: u64| {
            let stream = if n.is_multiple_of(2) { STREAM } else { "" };
            let projected = Projected::new(rng.stream(&format!("projection {n}")));
            What::Subscription { stream, from: 1, cursor: None, projected }
        };
        let all = (0..settings.readers).map(watch).chain((0..settings.readers).map(subscription));
        let readers = all.map(|what| Reader {
            what,
            node: 0,
            boot: 0,
            stays: 0,
            committed: LogIndex::ZERO,
            live_end: LiveEnd::Unknown,
        });
        Self { readers: readers.collect(), rng: own, breaks, replay: Replay::default() }
    }
}
