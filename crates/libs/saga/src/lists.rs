//! Lists queues, and their sagas in pages: open ones from their keys, ended ones from their last events.

use bytes::Bytes;
use quorate_client::{Client, EventsOf, Filter, Range};
use quorate_proto::{event::v1::ReadRequest, group::v1::ListRequest, kv::v1::RangeRequest};
use quorate_types::LogTime;

use crate::{
    error::Error,
    protocol::{Entry, EventType, Invalid, Queue, Saga, State},
    sagas::Sagas,
};

/// The most keys or events that one page reads.
const PAGE_MAX: u64 = 1_000;
/// The most sagas that one page reads, to see whether they were given up while they were stuck.
const CHECKS_MAX: usize = 100;

/// An open saga in a list.
#[derive(Clone, Debug, PartialEq)]
pub struct Listed {
    /// Its id.
    pub id: String,
    /// Its progress, or why its key is malformed.
    pub saga: Result<Saga, Invalid>,
}

impl Listed {
    /// Whether it waits for an operator: it is stuck, or its key is malformed.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        !self.saga.as_ref().is_ok_and(|saga| saga.state == State::Running)
    }
}

/// A part of the open sagas.
#[derive(Clone, Debug, PartialEq)]
pub struct Page {
    /// The sagas, ordered by id; at most 1,000. It may be empty although more pages follow.
    pub sagas: Vec<Listed>,
    /// The argument for the next page; `None` on the last one.
    pub next: Option<Bytes>,
}

/// An ended saga in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ended {
    /// Its id.
    pub id: String,
    /// Completed, compensated or abandoned.
    pub state: State,
    /// Why it is compensated or abandoned; else empty.
    pub error: String,
    /// When it ended; if its key was deleted while it was stuck, when it became stuck.
    pub time: LogTime,
}

/// A part of the ended sagas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndedPage {
    /// The sagas, newest first. It may be empty although more pages follow.
    pub sagas: Vec<Ended>,
    /// The argument for the next page; `None` on the last one.
    pub next: Option<u64>,
}

impl Sagas {
    /// The queues that the caller may see and that have had a runner, ordered by name. Cancel-safe.
    ///
    /// # Errors
    /// Those of the cluster.
    pub async fn queues(client: &Client) -> Result<Vec<Queue>, Error> {
        // One page has all groups of a cluster.
        let listed = client.groups().list(ListRequest::default()).await?;
        let groups = listed.groups.into_iter().filter_map(|progress| progress.group);
        Ok(groups.filter(Queue::owns).filter_map(|group| Queue::new(&group.name).ok()).collect())
    }

    /// Lists a page of the open sagas: the first with `None`, then with [`Page::next`]. Cancel-safe.
    ///
    /// # Errors
    /// Those of the cluster.
    pub async fn list(&self, page: Option<Bytes>) -> Result<Page, Error> {
        self.list_at_most(page, PAGE_MAX).await
    }

    /// As [`Sagas::list`], with pages of at most `limit` sagas; 1 to 1,000.
    ///
    /// # Errors
    /// Those of the cluster.
    pub async fn list_at_most(&self, page: Option<Bytes>, limit: u64) -> Result<Page, Error> {
        let prefix = self.queue().key("");
        let mut request =
            RangeRequest::from(Range::prefix(&prefix).limit(limit.clamp(1, PAGE_MAX)));
        if let Some(key) = page {
            request.key = key.max(request.key);
        }
        let response = self.client.kv().range(request).await?;
        let sagas = response.kvs.iter().filter_map(|stored| {
            let id = String::from_utf8_lossy(stored.key.strip_prefix(prefix.as_bytes())?);
            // A key with another slash belongs to a queue with a longer name.
            let is_own = !id.contains('/');
            is_own.then(|| Listed { id: id.into_owned(), saga: Saga::from_json(&stored.value) })
        });
        Ok(Page { sagas: sagas.collect(), next: response.more.then_some(response.next_key) })
    }

    /// Lists a page of the ended sagas whose last events are retained: all, or those in one state. The
    /// first page is `None`, the next [`EndedPage::next`]; `limit` is 1 to 1,000. Cancel-safe.
    ///
    /// # Errors
    /// If `state` is not that of an ended saga; those of the cluster.
    pub async fn list_ended(
        &self,
        state: Option<State>,
        page: Option<u64>,
        limit: u64,
    ) -> Result<EndedPage, Error> {
        use EventType::{SagaAbandoned, SagaCompensated, SagaCompleted, SagaStuck};
        if let Some(open @ (State::Running | State::Stuck | State::Deleted)) = state {
            return Err(Invalid(format!("a {open} saga has not ended")).into());
        }
        let kinds = [SagaCompleted, SagaCompensated, SagaAbandoned, SagaStuck].into_iter();
        let filter = kinds
            .filter(|kind| state.is_none_or(|state| state == kind.state_without_key()))
            .fold(Filter::default(), |all, kind| all.kind(kind.as_str()))
            .stream_prefix(self.queue().name());
        // Only a read of all streams uses the index of types. One more event starts the next page.
        let events = EventsOf::all().from(page.unwrap_or(0)).matching(filter);
        let limit = limit.clamp(1, PAGE_MAX);
        let request = ReadRequest { limit: limit + 1, ..events.into() };
        let mut read = self.client.events().read_backwards(request);
        let mut events = Vec::new();
        while let Some(batch) = read.next().await? {
            events.extend(batch.events);
        }
        let mut page = EndedPage::default();
        let mut checks = 0;
        for (count, event) in (0..).zip(events) {
            if count == limit || checks == CHECKS_MAX {
                page.next = Some(event.position);
                break;
            }
            let (Ok(id), Some(entry)) = (Queue::id_of(&event), Entry::of(&event)) else { continue };
            if event.stream != self.queue().name() {
                continue;
            }
            if entry.kind == SagaStuck {
                checks += 1;
                if !self.was_given_up(&id, event.position).await? {
                    continue;
                }
            }
            let state = entry.kind.state_without_key();
            page.sagas.push(Ended { id, state, error: entry.error, time: entry.time });
        }
        Ok(page)
    }

    /// Whether a saga has no key, and the `SagaStuck` at this position is its last event.
    async fn was_given_up(&self, id: &str, position: u64) -> Result<bool, Error> {
        match self.read(id).await {
            Ok(reading) => {
                Ok(reading.position() == position && reading.state_by_history().is_some())
            }
            Err(Error::NotFound(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
