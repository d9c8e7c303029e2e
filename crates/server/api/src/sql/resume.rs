//! Continues a live SELECT on another node, without a gap or a repeated row.
//!
//! The same events give the same changes. So the new node runs the query again, and withholds what the
//! client has received. A token describes that, and nothing new is sent before the replay has matched
//! it. A query without state starts at its last batch, any other at its first event. Tokens come from
//! clients: a forged one can only spoil the result of its own call.

use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use quorate_persistent_query::start_after;
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
    sql::v1::{ExecuteRequest, Parameter, Progress, Row},
};
use quorate_replica::to_refusal;
use quorate_sql::Query;
use quorate_state_machine::View;

/// What a client has received.
#[derive(Clone, PartialEq, prost::Message)]
struct ResumeToken {
    /// A hash of the statement, its definitions and its parameters.
    #[prost(fixed64, tag = "1")]
    plan: u64,
    #[prost(message, required, tag = "2")]
    changes: ChangeDigest,
    /// The position of the last late event.
    #[prost(uint64, tag = "3")]
    last_late: u64,
    #[prost(message, required, tag = "4")]
    mark: BatchMark,
    /// A hash of the cluster's id, because a restore uses positions again; 0 in a token of release 0.1.
    #[prost(fixed64, tag = "5")]
    cluster: u64,
    /// The present time when the query began, in milliseconds since 1970.
    #[prost(int64, optional, tag = "6")]
    began: Option<i64>,
    /// With SINCE: the position after which it began, and the versions of its named streams there.
    #[prost(uint64, tag = "7")]
    start_after: u64,
    #[prost(uint64, repeated, tag = "8")]
    start_versions: Vec<u64>,
}

impl ResumeToken {
    /// The token of a query that has sent nothing.
    fn new(view: &View, query: &Query) -> Result<Self, Refusal> {
        let mut token = Self { began: query.began(), ..Self::default() };
        if query.since().is_some() {
            token.start_after = start_after(view, query, "").map_err(to_refusal)?;
            for stream in named(query) {
                token.start_versions.push(start_after(view, query, &stream).map_err(to_refusal)?);
            }
            token.mark = token.origin();
        }
        Ok(token)
    }

    fn origin(&self) -> BatchMark {
        let versions = self.start_versions.clone();
        BatchMark { position: self.start_after, versions, ..BatchMark::default() }
    }
}

/// The present time with which the query of a token was first planned.
pub(super) fn began(token: &[u8]) -> Option<i64> {
    ResumeToken::decode(token).ok()?.began
}

/// The number and a hash of the first changes of a result.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct ChangeDigest {
    #[prost(uint64, tag = "1")]
    count: u64,
    #[prost(fixed64, tag = "2")]
    hash: u64,
}

/// The end of a batch whose changes were all sent.
#[derive(Clone, PartialEq, prost::Message)]
struct BatchMark {
    #[prost(uint64, tag = "1")]
    position: u64,
    /// The last version that was read of each named stream, in the order of the names.
    #[prost(uint64, repeated, tag = "2")]
    versions: Vec<u64>,
    #[prost(uint64, tag = "3")]
    events: u64,
    #[prost(uint64, tag = "4")]
    skipped: u64,
    #[prost(message, required, tag = "5")]
    changes: ChangeDigest,
}

/// Follows the output of a continuous query.
#[derive(Debug)]
pub(super) struct Delivery {
    /// What the client will have once it has read all responses.
    sent: ResumeToken,
    /// The changes of this run, and those before its start.
    produced: ChangeDigest,
    /// Where this run started.
    start: BatchMark,
    /// Whether this run has yet to reach the mark of the client's token.
    is_before_mark: bool,
}

fn cannot_resume(reason: Reason, why: &str) -> Refusal {
    refusal(
        reason,
        format!("the query was interrupted and cannot continue, because {why}: run it again"),
    )
}

fn diverged() -> Refusal {
    let why = "its events no longer give the rows that it has delivered (events were removed or \
        redacted, or the order of the rows depends on the time)";
    cannot_resume(Reason::QueryFailed, why)
}

/// The streams that a query names, in order.
fn named(query: &Query) -> Vec<String> {
    let named = query.selections().into_iter().filter(|read| !read.prefix).map(|read| read.stream);
    std::collections::BTreeSet::from_iter(named).into_iter().collect()
}

impl Delivery {
    /// The request's token is empty for a new query.
    pub(super) fn new(
        view: &View,
        request: &ExecuteRequest,
        query: &Query,
    ) -> Result<Self, Refusal> {
        let token = &request.resume_token[..];
        let texts = query.definitions().iter().chain([&request.sql]);
        let plan = texts.fold(0, |hash, text| xxh3_64_with_seed(text.as_bytes(), hash));
        let values = request.parameters.iter().map(Parameter::encode_to_vec);
        let plan = values.fold(plan, |hash, value| xxh3_64_with_seed(&value, hash));
        let cluster = view.cluster_id().map_err(to_refusal)?;
        let cluster = cluster.map_or(0, |id| xxh3_64_with_seed(id.uuid().as_bytes(), 0));
        let sent = if token.is_empty() {
            Ok(ResumeToken { plan, cluster, ..ResumeToken::new(view, query)? })
        } else {
            ResumeToken::decode(token)
        };
        let foreign = || cannot_resume(Reason::QueryFailed, "`resume_token` is not from this log");
        let mut sent = sent.map_err(|_| foreign())?;
        if sent.cluster != 0 && sent.cluster != cluster {
            return Err(cannot_resume(Reason::QueryFailed, "the cluster was restored or replaced"));
        }
        if sent.plan != plan {
            return Err(cannot_resume(
                Reason::QueryFailed,
                "a source or view that it reads was replaced, or its parameters differ",
            ));
        }
        if !query.views().is_empty() {
            if sent.changes.count > 0 {
                let why = "it reads a materialized view, which does not keep its earlier rows";
                return Err(cannot_resume(Reason::QueryFailed, why));
            }
            sent.mark = BatchMark::default();
        }
        let mark = &sent.mark;
        let end = view.head().map_err(to_refusal)?.position.value();
        let is_ordered = [mark.skipped, mark.events, mark.position, end].is_sorted()
            && sent.start_after <= mark.position
            && [mark.changes.count, sent.changes.count, i64::MAX as u64].is_sorted();
        if !is_ordered {
            return Err(foreign());
        }
        let start = if query.is_stateless() { mark.clone() } else { sent.origin() };
        let streams = named(query);
        let versions =
            streams.iter().zip(&mark.versions).chain(streams.iter().zip(&start.versions));
        for (stream, &read) in versions {
            let bounds = view.stream_bounds(stream).map_err(to_refusal)?;
            if read > bounds.last {
                return Err(foreign());
            } else if let Err(trimmed) = bounds.start(stream, read + 1) {
                let why = format!("events of stream {stream:?} were removed before it read them");
                return Err(Refusal {
                    message: cannot_resume(Reason::Trimmed, &why).message,
                    ..trimmed
                });
            }
        }
        let is_before_mark = start.position < mark.position;
        Ok(Self { produced: start.changes, start, is_before_mark, sent })
    }

    /// The position after which the query reads, and the versions of its named streams there.
    pub(super) fn start(&self, query: &Query) -> (u64, Vec<(String, u64)>) {
        (self.start.position, named(query).into_iter().zip(self.start.versions.clone()).collect())
    }

    /// Whether the query still repeats what the client has received.
    pub(super) const fn is_replaying(&self) -> bool {
        self.is_before_mark || self.produced.count < self.sent.changes.count
    }

    /// Whether the client may have received notes on the event at this position.
    pub(super) const fn was_read(&self, position: u64) -> bool {
        position <= self.sent.mark.position
    }

    /// Takes the next change, and returns whether it is new to the client.
    pub(super) fn is_new(&mut self, row: &Row) -> Result<bool, Refusal> {
        let ChangeDigest { count, hash } = self.produced;
        let hash = xxh3_64_with_seed(row.json.as_bytes(), hash.wrapping_add(row.kind as u64));
        self.produced = ChangeDigest { count: count + 1, hash };
        if count < self.sent.changes.count {
            let is_last = count + 1 == self.sent.changes.count;
            return if is_last && self.produced != self.sent.changes {
                Err(diverged())
            } else {
                Ok(false)
            };
        } else if self.is_before_mark {
            return Err(diverged());
        }
        self.sent.changes = self.produced;
        Ok(true)
    }

    /// Whether a late event is new to the client.
    pub(super) const fn is_new_late(&self, position: u64) -> bool {
        position > self.sent.last_late
    }

    /// The engine has read `events` up to `position`. Equal rows alone would not show that an event is
    /// missing in a window that is still open.
    pub(super) fn has_read(&mut self, position: u64, events: u64) -> Result<(), Refusal> {
        if self.is_before_mark && position >= self.sent.mark.position {
            self.is_before_mark = false;
            if events != self.sent.mark.events {
                return Err(diverged());
            }
        }
        Ok(())
    }

    /// The query has produced all changes of the events so far.
    pub(super) fn has_caught_up(&self) -> Result<(), Refusal> {
        if self.is_replaying() { Err(diverged()) } else { Ok(()) }
    }

    /// Adds what happened before the start of this run.
    pub(super) const fn complete(&self, progress: &mut Progress) {
        progress.events += self.start.events;
        progress.skipped += self.start.skipped;
        progress.rows += self.start.changes.count;
    }

    /// Records the end of a batch whose responses are all queued.
    pub(super) fn mark(&mut self, progress: &Progress, versions: Vec<u64>) {
        let Progress { position, events, skipped, .. } = *progress;
        if !self.is_replaying() {
            self.sent.mark =
                BatchMark { position, versions, events, skipped, changes: self.produced };
        }
    }

    /// The token for the next response, which may have late events up to a position.
    pub(super) fn token(&mut self, last_late: Option<u64>) -> Vec<u8> {
        self.sent.last_late = last_late.unwrap_or(self.sent.last_late);
        self.sent.encode_to_vec()
    }
}
