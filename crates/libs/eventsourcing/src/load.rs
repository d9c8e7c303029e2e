//! Folds events to the state of an aggregate. It never returns a state that lacks an event.

use std::time::SystemTime;

use futures_util::TryStreamExt as _;
use quorate_proto::event::v1::{ReadRequest, RecordedEvent};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    Aggregate, DecodeError, Error, Gap, Recorded, Store, StoreError,
    aggregate::{self, Current},
    gaps,
    recorded::time_of,
    snapshot::{self, Folded, LastEvent},
    store::first_event,
};

/// The tag with the id of a command begins with this.
pub(crate) const COMMAND_TAG: &str = "command:";
/// How many ids of commands a snapshot keeps.
const COMMANDS_MAX: usize = 256;

/// A point in the past.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum At {
    /// After this number of events of the stream.
    Version(u64),
    /// After the event with this position in the order of all events.
    Position(u64),
    /// At this time.
    Time(SystemTime),
}

impl At {
    pub(crate) fn includes(self, event: &RecordedEvent) -> bool {
        match self {
            Self::Version(version) => event.version <= version,
            Self::Position(position) => event.position <= position,
            Self::Time(time) => time_of(event.record_time) <= time,
        }
    }
}

impl<A: Aggregate> Folded<A> {
    /// Applies an event, but leaves the version to the caller.
    pub(crate) fn evolve(&mut self, event: RecordedEvent) -> Result<(), Error> {
        let current = decode::<A>(&event)?;
        self.has_ignored_field |= current.has_ignored_field;
        for event in current.events {
            self.loaded.state = std::mem::take(&mut self.loaded.state).evolve(&event);
        }
        let command = event.tags.iter().rfind(|tag| tag.starts_with(COMMAND_TAG));
        if let Some(hash) = command.map(|tag| xxh3_64(tag.as_bytes()))
            && self.commands.back() != Some(&hash)
        {
            if self.commands.len() >= COMMANDS_MAX {
                self.commands.pop_front();
            }
            self.commands.push_back(hash);
        }
        self.loaded.position = event.position;
        self.last = Some(LastEvent { time: time_of(event.record_time), id: event.id });
        Ok(())
    }

    /// Whether one of the last commands had this tag.
    pub(crate) fn has_command(&self, tag: &str) -> bool {
        self.commands.contains(&xxh3_64(tag.as_bytes()))
    }

    fn evolve_next(&mut self, event: RecordedEvent) -> Result<(), Error> {
        self.loaded.version += 1;
        self.evolve(event)
    }

    fn ends_with(&self, event: &RecordedEvent) -> bool {
        (self.loaded.version, self.loaded.position) == (event.version, event.position)
            && self.last.as_ref().is_none_or(|last| last.id == event.id)
    }
}

pub(crate) fn decode<A: Aggregate>(event: &RecordedEvent) -> Result<Current<A::Event>, Error> {
    aggregate::decode::<A>(event).map_err(|error| match aggregate::check_known::<A>(event) {
        Ok(()) => DecodeError::new(event, error).into(),
        Err(unknown) => unknown.into_error(),
    })
}

/// The saved snapshot at the time of a load.
#[derive(Default)]
pub(crate) struct Base {
    pub(crate) snapshot: Option<bytes::Bytes>,
    /// Its version, or 0 if it was not used.
    pub(crate) version: u64,
}

/// The stream of one aggregate.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) store: &'a dyn Store,
    pub(crate) stream: &'a str,
}

impl Source<'_> {
    /// The current state, and what it follows from. Without `snapshots`, one is used only if the first
    /// events were removed.
    pub(crate) async fn current<A: Aggregate>(
        self,
        snapshots: bool,
    ) -> Result<(Folded<A>, Base), Error> {
        let gap = if snapshots {
            None
        } else {
            match self.until(None).await {
                Err(gap @ Error::Gap(_)) => Some(gap),
                folded => return Ok((folded?, Base::default())),
            }
        };
        let snapshot = self.store.snapshot(self.stream).await?;
        let (folded, version) = match (self.after_snapshot(snapshot.as_deref()).await?, gap) {
            (Some(current), _) => current,
            (None, Some(gap)) => return Err(gap),
            (None, None) => (self.until(None).await?, 0),
        };
        Ok((folded, Base { snapshot, version }))
    }

    /// The state from the first event on.
    pub(crate) async fn until<A: Aggregate>(self, at: Option<At>) -> Result<Folded<A>, Error> {
        let mut folded = Folded::default();
        self.each(1, at, |event| folded.evolve_next(event)).await?;
        Ok(folded)
    }

    pub(crate) async fn history(self) -> Result<Vec<Recorded>, Error> {
        let mut history = Vec::new();
        let add = |event| {
            history.push(Recorded::new(event, false));
            Ok(())
        };
        self.each(1, None, add).await?;
        Ok(history)
    }

    /// The current state and the version of the snapshot; `None` unless that fits the state's type and the stream.
    async fn after_snapshot<A: Aggregate>(
        self,
        snapshot: Option<&[u8]>,
    ) -> Result<Option<(Folded<A>, u64)>, Error> {
        let Some(bytes) = snapshot else { return Ok(None) };
        let Some(mut folded) = snapshot::read::<A>(bytes) else {
            tracing::info!(stream = self.stream, "snapshot of another state discarded");
            return Ok(None);
        };
        let version = folded.loaded.version;
        // The snapshot's last event is read again, which shows that both have the same history.
        // `fits` is `None` until that event has been compared.
        let mut fits = None;
        let continued = self.each(version, None, |event| match fits {
            None => {
                fits = Some(folded.ends_with(&event));
                Ok(())
            }
            Some(true) => folded.evolve_next(event),
            Some(false) => Ok(()),
        });
        match continued.await {
            // The snapshot's last event was trimmed, but all later ones are retained.
            Err(Error::Gap(_)) if fits.is_none() && self.was_trimmed_after(&folded).await? => {
                self.each(version + 1, None, |event| folded.evolve_next(event)).await?;
            }
            Err(Error::Gap(_)) | Ok(()) if fits != Some(true) => return Ok(None),
            continued => continued?,
        }
        Ok(Some((folded, version)))
    }

    /// Whether the stream lost exactly the events of a state, and was not deleted and created again.
    async fn was_trimmed_after<A: Aggregate>(self, folded: &Folded<A>) -> Result<bool, Error> {
        let Some(stream) = self.store.describe(self.stream).await? else { return Ok(false) };
        if stream.deleted || stream.first_version - 1 != folded.loaded.version {
            return Ok(false);
        }
        if stream.version == folded.loaded.version {
            return Ok(stream.last_position == folded.loaded.position);
        }
        let created = time_of(stream.create_time);
        if let Some(last) = &folded.last {
            return Ok(created <= last.time);
        }
        let first = first_event(self.store, self.request(0)).await?;
        Ok(first.is_some_and(|first| created < time_of(first.record_time)))
    }

    /// Visits the events from a version on, which must follow each other.
    async fn each(
        self,
        from: u64,
        until: Option<At>,
        mut visit: impl FnMut(RecordedEvent) -> Result<(), Error> + Send,
    ) -> Result<(), Error> {
        let mut batches = self.store.read(self.request(from));
        let mut next = from;
        let gap = |version| Err(Gap::Stream { stream: self.stream.to_owned(), version }.into());
        loop {
            let events = match batches.try_next().await {
                Ok(Some(events)) => events,
                Ok(None) => break,
                Err(StoreError::Trimmed(_)) => {
                    let stream = self.store.describe(self.stream).await?;
                    return gap(stream.map_or(next, |stream| next.max(stream.first_version - 1)));
                }
                Err(error) => return Err(error.into()),
            };
            for event in events {
                if event.version != next {
                    return Err(gaps::before(&event).into());
                }
                if until.is_some_and(|at| !at.includes(&event)) {
                    return Ok(());
                }
                visit(event)?;
                next += 1;
            }
        }
        // A deleted stream reads like a new one, but its versions continue.
        if next == 1
            && let Some(stream) = self.store.describe(self.stream).await?
            && stream.deleted
        {
            return gap(stream.version);
        }
        Ok(())
    }

    fn request(self, from: u64) -> ReadRequest {
        ReadRequest { stream: self.stream.to_owned(), from, ..ReadRequest::default() }
    }
}
