//! Compares the snapshots at the start of watches with the known state.
//!
//! After an interruption, a watch starts again with a snapshot. Delivered unchanged, it would
//! repeat known entries and hide deletions. So the first snapshot is delivered as it is; of later
//! ones only the differences are, and missing entries are reported as removed.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{Error, call::resume::Disposition};
use quorate_proto::command::v1::Reason;

/// Whether a stream ended because its reader fell behind the stored history. The changes in
/// between are lost, but the next snapshot contains their result.
pub(crate) fn is_compacted(error: &Error) -> bool {
    error.reason() == Some(Reason::Compacted)
}

/// The state of a watched entry, as described by an event.
pub trait Entry: Clone {
    /// The entry's name.
    fn name(&self) -> Bytes;
    /// Distinguishes successive entries with the same name.
    fn identity(&self) -> u64;
    /// The prefix of the entries that a snapshot lists before this one if they still exist. If
    /// there is one, [`Entry::identity`] must be the entry's revision.
    fn predecessors(&self) -> Option<Bytes> {
        None
    }
    /// Whether the event reports a removal.
    fn is_gone(&self) -> bool;
    /// The event for the entry's removal.
    #[must_use]
    fn gone(self, revision: u64) -> Self;
}

/// A watch request, and the state that its reader knows.
#[derive(Clone, Debug)]
pub struct Reconciling<Q: Watched> {
    pub(crate) request: Q,
    known: BTreeMap<Bytes, Q::Event>,
    /// The entries in `known` that the new snapshot has not contained yet; `None` outside of a
    /// snapshot.
    missing: Option<BTreeMap<Bytes, Q::Event>>,
}

/// A request for a watch that begins with a snapshot.
pub trait Watched {
    /// The type of its events.
    type Event: Entry + Clone + std::fmt::Debug;
}

impl Watched for quorate_proto::lock::v1::WatchRequest {
    type Event = quorate_proto::lock::v1::LockEvent;
}

impl Watched for quorate_proto::discovery::v1::WatchRequest {
    type Event = quorate_proto::discovery::v1::InstanceEvent;
}

impl<Q: Watched> Reconciling<Q> {
    pub(crate) const fn new(request: Q) -> Self {
        Self { request, known: BTreeMap::new(), missing: None }
    }

    /// Called before any snapshot after the first one.
    pub(crate) fn begin(&mut self) {
        self.missing = Some(self.known.clone());
    }

    /// Processes a response and keeps only new information in it.
    pub(crate) fn reconcile(
        &mut self,
        events: &mut Vec<Q::Event>,
        caught_up: bool,
        revision: u64,
    ) -> Disposition {
        let in_snapshot = self.missing.is_some();
        for event in std::mem::take(events) {
            let is_first = !self.known.contains_key(&event.name());
            if !self.is_new_information(&event) {
                continue;
            }
            // A reader must see the former holders of a lock leave before the new one comes.
            if is_first
                && let Some(missing) = &mut self.missing
                && let Some(prefix) = event.predecessors()
            {
                let names = missing.range(prefix.clone()..).map(|(name, _)| name.clone());
                let names: Vec<_> = names.take_while(|name| name.starts_with(&prefix)).collect();
                for name in names {
                    self.known.remove(&name);
                    events.extend(missing.remove(&name).map(|old| old.gone(event.identity())));
                }
            }
            events.push(event);
        }
        if caught_up && let Some(missing) = self.missing.take() {
            for (name, event) in missing {
                self.known.remove(&name);
                events.push(event.gone(revision));
            }
        }
        if in_snapshot && events.is_empty() && !caught_up {
            return Disposition::Skip;
        }
        Disposition::Deliver
    }

    fn is_new_information(&mut self, event: &Q::Event) -> bool {
        let name = event.name();
        if let Some(missing) = &mut self.missing {
            missing.remove(&name);
        }
        if event.is_gone() {
            // Outside of a snapshot, the removal of an unknown entry is still reported.
            return self.known.remove(&name).is_some() || self.missing.is_none();
        }
        let before = self.known.insert(name, event.clone());
        self.missing.is_none() || before.is_none_or(|old| old.identity() != event.identity())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::lock::v1::{Holder, Lock, LockEvent, WatchRequest, lock_event::Kind};

    fn granted(name: &str, token: u64) -> LockEvent {
        let holder = Some(Holder { fencing_token: token, ..Default::default() });
        let lock = Some(Lock { name: name.to_owned(), holder, ..Default::default() });
        LockEvent { kind: Kind::Granted.into(), lock, revision: token }
    }

    fn reported(
        watch: &mut Reconciling<WatchRequest>,
        mut events: Vec<LockEvent>,
        end: bool,
    ) -> Vec<(String, Kind)> {
        watch.reconcile(&mut events, end, 99);
        let name = |event: &LockEvent| event.lock.as_ref().expect("always there").name.clone();
        events.iter().map(|event| (name(event), event.kind())).collect()
    }

    #[test]
    fn a_shared_holder_that_left_during_an_interruption_is_reported() {
        let shared = |token| {
            let mut event = granted("a", token);
            event.lock.get_or_insert_default().holder.get_or_insert_default().shared = true;
            event
        };
        let mut watch = Reconciling::new(WatchRequest::default());
        reported(&mut watch, vec![shared(1), shared(2)], true);
        watch.begin();
        assert_eq!(reported(&mut watch, vec![shared(2)], true), [("a".to_owned(), Kind::Left)]);
        for (new, end) in [(granted("a", 3), Kind::Left), (shared(4), Kind::Freed)] {
            watch.begin();
            let expected = [end, Kind::Granted].map(|kind| ("a".to_owned(), kind));
            assert_eq!(reported(&mut watch, vec![new], false), expected);
            assert_eq!(reported(&mut watch, Vec::new(), true), []);
        }
    }

    #[test]
    fn a_second_snapshot_reports_only_what_changed_and_what_is_gone() {
        let mut watch = Reconciling::new(WatchRequest::default());
        let first =
            reported(&mut watch, vec![granted("a", 1), granted("b", 2), granted("c", 3)], true);
        assert_eq!(first.len(), 3);

        watch.begin();
        assert_eq!(reported(&mut watch, vec![granted("a", 1)], false), []);
        let rest = reported(&mut watch, vec![granted("c", 7), granted("d", 8)], true);
        assert_eq!(
            rest,
            [
                ("c".to_owned(), Kind::Granted),
                ("d".to_owned(), Kind::Granted),
                ("b".to_owned(), Kind::Freed),
            ]
        );

        let live = reported(&mut watch, vec![granted("a", 1).gone(100)], false);
        assert_eq!(live, [("a".to_owned(), Kind::Freed)]);
    }
}
