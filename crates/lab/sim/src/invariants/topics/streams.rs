//! The model of streams: what each retains, what compaction may remove, and the notices of deletions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::step::{READABLE, Step};
use crate::invariants::Broken;
use quorate_proto::{
    RECORD_TYPE,
    command::v1::{Reason, command::Op, outcome::Result as Done},
    event::v1::{Deletion, Event, RedactEventRequest},
};
use quorate_state_machine::{Selection, StoredEvent, catch_refusal};
use quorate_types::{Duration, LogTime};

/// The streams that the rule for their prefix compacts. They are never deleted.
pub(crate) const COMPACTED: [&str; 2] = ["c-1", "c-2"];
pub(crate) const COMPACTED_PREFIX: &str = "c-";
/// The settings of every compacted stream.
pub(crate) const COMPACTION_LAG_MS: u64 = 400;
pub(crate) const TOMBSTONE_AGE_MS: u64 = 2_000;

const LAG: Duration = Duration::from_millis(COMPACTION_LAG_MS);
const TOMBSTONE_LIFE: Duration = Duration::from_millis(COMPACTION_LAG_MS + TOMBSTONE_AGE_MS);

/// All streams of the workload.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    all: BTreeMap<String, Stream>,
    /// The streams that the current entry may have changed.
    touched: BTreeSet<String>,
    /// The stream, the version, and whether it was a redaction.
    notices: Vec<(String, u64, bool)>,
    /// How often each payload was appended.
    pub(super) copies: BTreeMap<Bytes, u64>,
    /// The positions that compaction has removed in the current entry.
    pub(super) compacted: Vec<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Stream {
    pub(super) version: u64,
    pub(super) trimmed: u64,
    pub(super) exists: bool,
    pub(super) compacts: bool,
    /// The value of `compacts` before the current entry, whose timers precede its command.
    did_compact: bool,
    /// Whether an erasure is removing its name.
    pub(super) is_name_erased: bool,
    events: BTreeMap<u64, Kept>,
    /// The payloads that it has lost since its last erasure.
    pub(super) lost: Vec<Bytes>,
}

#[derive(Debug)]
struct Kept {
    event: Event,
    time: LogTime,
    /// 0 until it is read.
    position: u64,
    /// Whether it was appended without data.
    is_tombstone: bool,
    is_redacted: bool,
}

impl Streams {
    /// A stream that the current entry changes.
    pub(super) fn touch(&mut self, name: &str) -> &mut Stream {
        self.touched.insert(name.to_owned());
        self.all.entry(name.to_owned()).or_default()
    }

    pub(super) fn exists(&self, name: &str) -> bool {
        self.all.get(name).is_some_and(|stream| stream.exists)
    }

    /// The last version of a stream.
    pub(crate) fn version(&self, name: &str) -> u64 {
        self.all.get(name).map_or(0, |stream| stream.version)
    }

    /// An event that compaction still has to remove, now or later.
    pub(crate) fn uncompacted(&self) -> Option<(&str, u64)> {
        self.all.iter().filter(|(_, stream)| stream.compacts).find_map(|(name, stream)| {
            let is_left = |(version, kept): &(&u64, &Kept)| {
                let is_tombstone = kept.is_tombstone && !kept.is_redacted;
                stream.is_removable(**version)
                    && (is_tombstone || stream.successor(**version).is_some())
            };
            stream.events.iter().find(is_left).map(|(version, _)| (name.as_str(), *version))
        })
    }

    pub(super) fn append(&mut self, name: &str, events: &[Event], time: LogTime) {
        for event in events {
            if let Some(data) = &event.data {
                *self.copies.entry(data.clone()).or_default() += 1;
            }
            let is_tombstone = event.data.is_none();
            let event = event.clone();
            let stream = self.touch(name);
            stream.version += 1;
            stream.exists = true;
            let kept = Kept { event, time, position: 0, is_tombstone, is_redacted: false };
            stream.events.insert(stream.version, kept);
        }
    }

    /// Deletes a stream if it exists, and its limits in any case.
    pub(super) fn delete(&mut self, name: &str) {
        let stream = self.touch(name);
        stream.trimmed = stream.version;
        stream.compacts = false;
        if core::mem::take(&mut stream.exists) {
            let notice = (name.to_owned(), stream.version, false);
            self.notices.push(notice);
        }
    }

    /// Forgets a stream whose name is erased.
    pub(super) fn erase(&mut self, name: &str) {
        *self.touch(name) = Stream::default();
        self.notices
            .iter_mut()
            .filter(|notice| notice.0 == name)
            .for_each(|notice| notice.0.clear());
    }

    /// Follows a native command.
    pub(super) fn follow(
        &mut self,
        step: &mut Step<'_>,
        is_beside_topic: &dyn Fn(&str) -> bool,
    ) -> Result<(), Broken> {
        match step.call {
            Some((Op::Append(append), _)) => {
                let stream = self.touch(&append.stream);
                let is_new = !stream.exists;
                let (rule, refusal) = match stream.is_name_erased {
                    false if is_new && is_beside_topic(&append.stream) => {
                        ("topic-of-the-model", Some(Reason::TopicExists))
                    }
                    is_erased => {
                        ("erasure-refuses-appends", is_erased.then_some(Reason::ErasureRunning))
                    }
                };
                if step.expect(rule, refusal)? {
                    self.append(&append.stream, &append.events, step.applied.head.time);
                }
            }
            Some((_, Done::TrimStream(trim))) => {
                self.touch(&trim.stream).trimmed = trim.first_version - 1
            }
            Some((_, Done::DeleteStream(deleted))) => self.delete(&deleted.stream),
            Some((Op::SetPrefixLimits(request), Done::SetPrefixLimits(_))) => {
                for name in COMPACTED {
                    self.touch(name).compacts = request.limits.unwrap_or_default().compact();
                }
            }
            Some((Op::RedactEvent(request), _)) => self.redact(request, step)?,
            _ => {}
        }
        Ok(())
    }

    fn redact(&mut self, request: &RedactEventRequest, step: &mut Step<'_>) -> Result<(), Broken> {
        self.touch(&request.stream);
        if step.refusal().is_some() {
            // A timer of this entry may have removed the event.
            self.compare(step)?;
        }
        let Stream { events, lost, .. } = self.touch(&request.stream);
        let kept = events.get_mut(&request.version);
        step.expect("redaction-of-the-model", kept.is_none().then_some(Reason::EventNotFound))?;
        if let Some(kept) = kept.filter(|kept| !kept.is_redacted) {
            lost.extend(kept.event.data.take());
            kept.event.headers = Vec::new();
            kept.is_redacted = true;
            self.notices.push((request.stream.clone(), request.version, true));
            step.counts.count("events redacted");
        }
        Ok(())
    }

    /// Marks the streams that a timer may compact.
    pub(super) fn touch_compacted(&mut self) {
        let compacted = self.all.iter().filter(|(_, stream)| stream.compacts);
        self.touched.extend(compacted.map(|(name, _)| name.clone()));
    }

    /// Compares the touched streams and the notices with the state.
    pub(super) fn compare(&mut self, step: &mut Step<'_>) -> Result<(), Broken> {
        for name in core::mem::take(&mut self.touched) {
            let stream = self.all.get_mut(&name).expect("it was touched");
            stream.compare(&name, step, &mut self.compacted)?;
        }
        let count = self.notices.len() as u64;
        let noticed = &step.applied.noticed;
        if noticed.is_empty() && step.applied.head.notices == count {
            return Ok(());
        }
        let found = catch_refusal(step.view.notices(&Default::default(), 1, count + 1))
            .expect(READABLE)
            .unwrap_or_default();
        let is_same = |(deletion, (name, version, redacted)): (&Deletion, &(String, u64, bool))| {
            let may_be_erased = self.all.get(name).is_some_and(|stream| stream.is_name_erased);
            (deletion.version, deletion.redacted) == (*version, *redacted)
                && (deletion.stream == *name || deletion.stream.is_empty() && may_be_erased)
        };
        let holds =
            found.len() == self.notices.len() && found.iter().zip(&self.notices).all(is_same);
        step.require(holds, "notices-complete", || format!("{found:?} are not {:?}", self.notices))
    }
}

impl Stream {
    fn is_removable(&self, version: u64) -> bool {
        version < self.version && self.events[&version].event.key.is_some()
    }

    /// The next event with the key of this one.
    fn successor(&self, version: u64) -> Option<&Kept> {
        let key = &self.events[&version].event.key;
        self.events.range(version + 1..).map(|(_, kept)| kept).find(|kept| kept.event.key == *key)
    }

    /// Why compaction may remove an event now, or the rule that forbids it.
    fn check_events(
        &self,
        version: u64,
        found: &[StoredEvent],
        now: LogTime,
    ) -> Result<&'static str, &'static str> {
        let kept = &self.events[&version];
        let is_older = |other: &StoredEvent| {
            other.version < version && other.key() == kept.event.key.as_deref()
        };
        if !self.did_compact {
            Err("stream-of-the-model")
        } else if !self.is_removable(version) {
            Err("compaction-keeps-latest")
        } else if self.successor(version).is_some_and(|later| later.time.after(LAG) <= now) {
            Ok("events compacted")
        } else if !kept.is_tombstone || found.iter().any(is_older) {
            Err("compaction-keeps-latest")
        } else if kept.time.after(TOMBSTONE_LIFE) > now {
            Err("tombstone-stays")
        } else {
            Ok("tombstones removed")
        }
    }

    /// Checks the events that a read returns, and drops the others if they may be missing.
    fn compare(
        &mut self,
        name: &str,
        step: &mut Step<'_>,
        compacted: &mut Vec<u64>,
    ) -> Result<(), Broken> {
        let bounds = step.view.stream_bounds(name).expect(READABLE);
        let expected = (self.trimmed + 1, self.version, self.exists);
        step.require(
            (bounds.first, bounds.last, bounds.exists) == expected,
            "stream-of-the-model",
            || format!("{name} has {bounds:?}, not {expected:?}"),
        )?;
        let of = Selection { stream: name, ..Selection::default() };
        let page = step.view.stored_page(&of, bounds.first, usize::MAX, usize::MAX);
        let found = page.expect(READABLE).events;
        for event in &found {
            let kept = self.events.get_mut(&event.version);
            let is_redacted = kept.as_ref().is_some_and(|kept| kept.is_redacted);
            let rule = if is_redacted { "redaction-of-the-model" } else { "stream-of-the-model" };
            step.require(kept.as_ref().is_some_and(|kept| kept.is(event)), rule, || {
                format!("{:?} should be {kept:?}", event.decode())
            })?;
            kept.expect("it was required").position = event.position;
        }
        let is_missing =
            |version: &u64| found.binary_search_by_key(version, |event| event.version).is_err();
        let missing: Vec<u64> = self.events.keys().copied().filter(is_missing).collect();
        for &version in &missing {
            let kept = &self.events[&version];
            match self.check_events(version, &found, step.applied.head.time) {
                Ok(why) => {
                    compacted.push(kept.position);
                    step.counts.add_events(why, u64::from(version > self.trimmed));
                }
                Err(rule) => step.require(version <= self.trimmed, rule, || {
                    format!(
                        "{name} has lost version {version} at {:?}: {kept:?}",
                        step.applied.head.time
                    )
                })?,
            }
        }
        self.lost
            .extend(missing.iter().filter_map(|version| self.events.remove(version)?.event.data));
        self.did_compact = self.compacts;
        Ok(())
    }
}

impl Kept {
    fn is(&self, stored: &StoredEvent) -> bool {
        let Event { r#type, key, data, headers, .. } = &self.event;
        let kind = if r#type.is_empty() { RECORD_TYPE } else { r#type.as_str() };
        let headers =
            headers.iter().map(|header| (header.name.as_bytes(), header.value.as_deref()));
        (stored.kind(), stored.key(), stored.data()) == (kind, key.as_deref(), data.as_deref())
            && stored.headers().eq(headers)
            && stored.is_redacted() == self.is_redacted
            && [0, stored.position].contains(&self.position)
    }
}
