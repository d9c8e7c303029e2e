//! Continues a live SELECT on another node, without a gap or a repeated row.
//!
//! The same events give the same changes. So the new node runs the query again, and withholds what the
//! client has received. A token describes that, and nothing new is sent before the replay has matched
//! it. A query without state starts at its last batch, any other at its first event. A materialized view
//! does not keep its earlier rows, so only a query without state continues on one, after the last row or
//! change of the view that it has delivered. Tokens come from clients, and a forged one can spoil only the
//! result of its own call. Its cursors in views are signed for its user, because earlier changes have
//! rows from before that user's grant.

use std::collections::BTreeMap;

use bytes::Bytes;

use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use quorate_net::signature;
use quorate_persistent_query::{Definitions, EventReader, ViewReader, ViewUpdate, start_after};
use quorate_proto::{
    command::v1::{Reason, Refusal, ViewCursor},
    refusal,
    sql::v1::{ExecuteRequest, Parameter, Progress, Row},
};
use quorate_replica::to_refusal;
use quorate_sql::{Counts, Query, SEMANTICS};
use quorate_state_machine::{CLOCKS_DIFFER_MAX, View};

/// The maximum size of a token, in bytes. Its decoded form can be many times larger.
const TOKEN_BYTES_MAX: usize = 256 << 10;

/// What a client has received.
#[derive(Clone, PartialEq, prost::Message)]
struct ResumeToken {
    /// A hash of the statement, its definitions, its parameters and the ids of its materialized views.
    #[prost(fixed64, tag = "1")]
    plan: u64,
    #[prost(message, required, tag = "2")]
    changes: ChangeDigest,
    /// The position of the last late event.
    #[prost(uint64, tag = "3")]
    last_late: u64,
    #[prost(message, required, tag = "4")]
    mark: BatchMark,
    /// A hash of the cluster's id, because a restore uses positions again.
    #[prost(fixed64, tag = "5")]
    cluster: u64,
    /// The present time when the query began, in milliseconds since 1970.
    #[prost(int64, optional, tag = "6")]
    began: Option<i64>,
    /// With SINCE: the position after which it began, and the versions of its named streams there.
    #[prost(uint64, tag = "7")]
    start_after: u64,
    #[prost(btree_map = "string, uint64", tag = "8")]
    start_versions: BTreeMap<String, u64>,
    /// The version of the semantics with which it began.
    #[prost(uint32, tag = "9")]
    semantics: u32,
    /// Signs [`BatchMark::cursors_for`], if there are cursors.
    #[prost(bytes, tag = "10")]
    signature: Vec<u8>,
}

impl ResumeToken {
    /// The token of a query that has sent nothing.
    fn new(view: &View, query: &Query) -> Result<Self, Refusal> {
        let mut token = Self { began: query.began(), semantics: SEMANTICS, ..Self::default() };
        if query.since().is_some() {
            token.start_after = start_after(view, query, "").map_err(to_refusal)?;
            for stream in EventReader::new(query).named_streams(view).map_err(to_refusal)? {
                let version = start_after(view, query, &stream).map_err(to_refusal)?;
                token.start_versions.insert(stream, version);
            }
            token.mark = token.origin();
        }
        Ok(token)
    }

    fn parse(token: &[u8]) -> Option<Self> {
        (token.len() <= TOKEN_BYTES_MAX).then(|| Self::decode(token).ok())?
    }

    fn origin(&self) -> BatchMark {
        let versions = self.start_versions.clone();
        BatchMark { position: self.start_after, versions, ..BatchMark::default() }
    }
}

/// Sets the present time with which the query of a token was first planned. Without a
/// token, the time is `now`. So it is if a repair has left the first in the future; the replay then shows
/// whether the rows are the same.
pub(super) fn set_start(definitions: &mut Definitions, token: &[u8], now: i64, is_repaired: bool) {
    definitions.set_now(now);
    if token.is_empty() {
        return;
    }
    let Some(sent) = ResumeToken::parse(token) else { return };
    let latest = now.saturating_add(CLOCKS_DIFFER_MAX.as_millis() as i64);
    let is_past = |began: &i64| !is_repaired || *began <= latest;
    definitions.set_now(sent.began.filter(is_past).unwrap_or(now));
}

/// The number and a hash of the first changes of a result.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct ChangeDigest {
    #[prost(uint64, tag = "1")]
    count: u64,
    #[prost(fixed64, tag = "2")]
    hash: u64,
}

/// The end of a batch whose changes were all sent, and the changes of views after it that were too.
#[derive(Clone, PartialEq, prost::Message)]
struct BatchMark {
    #[prost(uint64, tag = "1")]
    position: u64,
    /// The last version that was read of each named stream.
    #[prost(btree_map = "string, uint64", tag = "2")]
    versions: BTreeMap<String, u64>,
    #[prost(uint64, tag = "3")]
    events: u64,
    #[prost(uint64, tag = "4")]
    skipped: u64,
    #[prost(message, required, tag = "5")]
    changes: ChangeDigest,
    #[prost(message, repeated, tag = "6")]
    cursors: Vec<ViewCursor>,
}

impl BatchMark {
    /// The message that says that a user has reached these cursors.
    fn cursors_for(&self, user: u64) -> Vec<u8> {
        let cursors = self.cursors.iter().flat_map(|cursor| [cursor.view_id, cursor.next_change]);
        [user].into_iter().chain(cursors).flat_map(u64::to_be_bytes).collect()
    }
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
    /// Whether the query has no state and reads views, so that their changes move the mark.
    follows_cursors: bool,
    /// Whether the engine has read only changes of views since the last batch.
    is_at_mark: bool,
    /// The change of a view whose rows are not all produced yet, with the engine's counts after it.
    pending: Option<(ViewUpdate, Counts)>,
    /// The secret that signs cursors, and the caller.
    key: Bytes,
    user: u64,
}

fn cannot_resume(reason: Reason, why: &str) -> Refusal {
    refusal(
        reason,
        format!("the query was interrupted and cannot continue, because {why}: run it again"),
    )
}

fn diverged() -> Refusal {
    let why = "its events no longer give the rows that it has delivered (events were removed or \
        redacted, a materialized view has changed, or the order of the rows depends on the time)";
    cannot_resume(Reason::QueryFailed, why)
}

fn foreign() -> Refusal {
    cannot_resume(Reason::QueryFailed, "`resume_token` is not from this log")
}

/// Checks that each materialized view still has the changes from its cursor on.
fn check_cursors(view: &View, query: &Query, cursors: &[ViewCursor]) -> Result<(), Refusal> {
    for input in query.views() {
        let Some(cursor) = cursors.iter().find(|of| of.view_id == input.id) else { continue };
        let state = view.view_state(input.id).map_err(to_refusal)?.ok_or_else(foreign)?;
        if cursor.next_change > state.next_change {
            return Err(foreign());
        } else if cursor.next_change < state.first_change {
            let name = input.name;
            let why =
                format!("changes of materialized view {name:?} were removed before it read them");
            return Err(cannot_resume(Reason::QueryFailed, &why));
        }
    }
    Ok(())
}

/// Checks that each stream still has the events after the version that was read.
fn check_versions(
    view: &View,
    streams: &[String],
    versions: &BTreeMap<String, u64>,
) -> Result<(), Refusal> {
    for (stream, &read) in versions {
        // The token must not reveal the bounds of other streams.
        if streams.binary_search(stream).is_err() {
            // A topic may have got the name of a stream that had no events.
            if read == 0 {
                continue;
            }
            return Err(cannot_resume(Reason::QueryFailed, "a topic that it reads was deleted"));
        }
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
    Ok(())
}

/// The value of [`ResumeToken::plan`] for a statement.
fn plan_hash(request: &ExecuteRequest, query: &Query) -> u64 {
    let texts = query.definitions().iter().chain([&request.sql]);
    let plan = texts.fold(0, |hash, text| xxh3_64_with_seed(text.as_bytes(), hash));
    let values = request.parameters.iter().map(Parameter::encode_to_vec);
    let plan = values.fold(plan, |hash, value| xxh3_64_with_seed(&value, hash));
    query.views().iter().fold(plan, |hash, input| xxh3_64_with_seed(&input.id.to_le_bytes(), hash))
}

impl Delivery {
    /// The request's token is empty for a new query.
    pub(super) fn new(
        view: &View,
        request: &ExecuteRequest,
        query: &Query,
    ) -> Result<Self, Refusal> {
        let token = &request.resume_token[..];
        let plan = plan_hash(request, query);
        let views = query.views();
        let cluster = view.cluster_id().map_err(to_refusal)?;
        let cluster = cluster.map_or(0, |id| xxh3_64_with_seed(id.uuid().as_bytes(), 0));
        let mut sent = if token.is_empty() {
            ResumeToken { plan, cluster, ..ResumeToken::new(view, query)? }
        } else {
            ResumeToken::parse(token).ok_or_else(foreign)?
        };
        if sent.semantics != SEMANTICS {
            let why = "`resume_token` is from a version of Quorate with other SQL semantics";
            return Err(cannot_resume(Reason::QueryFailed, why));
        }
        if sent.cluster != cluster {
            return Err(cannot_resume(Reason::QueryFailed, "the cluster was restored or replaced"));
        }
        if sent.plan != plan {
            return Err(cannot_resume(
                Reason::QueryFailed,
                "a source or view that it reads was replaced, or its parameters differ",
            ));
        }
        // This run signs the mark again, so that must keep no cursor that was not verified.
        if views.is_empty() {
            sent.mark.cursors.clear();
        }
        let follows_cursors = !views.is_empty() && query.is_stateless();
        if !views.is_empty() && !follows_cursors {
            if sent.changes.count > 0 {
                let why = "its state needs earlier rows of a materialized view, which keeps none";
                return Err(cannot_resume(Reason::QueryFailed, why));
            }
            sent.mark = sent.origin();
        }
        let mark = &sent.mark;
        let end = view.head().map_err(to_refusal)?.position.value();
        // Each change of a view counts as an event, and many may have one position.
        let events_max = if follows_cursors { i64::MAX as u64 } else { mark.position };
        let is_ordered = [mark.skipped, mark.events, events_max].is_sorted()
            && [sent.start_after, mark.position, end].is_sorted()
            && [mark.changes.count, sent.changes.count, i64::MAX as u64].is_sorted();
        if !is_ordered {
            return Err(foreign());
        }
        let mut start = if query.is_stateless() { mark.clone() } else { sent.origin() };
        let key = view.token_key().map_err(to_refusal)?;
        let user = view.viewer().map_or(0, |rights| rights.actor().user_id);
        if view.viewer().is_some_and(|rights| rights.is_restricted())
            && !start.cursors.is_empty()
            && !signature::verify(&key, &start.cursors_for(user), &sent.signature)
        {
            return Err(cannot_resume(
                Reason::QueryFailed,
                "`resume_token` was not given to this user",
            ));
        }
        let streams = EventReader::new(query).named_streams(view).map_err(to_refusal)?;
        check_versions(view, &streams, &mark.versions)?;
        check_versions(view, &streams, &start.versions)?;
        check_cursors(view, query, &start.cursors)?;
        start.versions.retain(|stream, _| streams.binary_search(stream).is_ok());
        let is_before_mark = start.position < mark.position;
        Ok(Self {
            produced: start.changes,
            start,
            is_before_mark,
            sent,
            follows_cursors,
            is_at_mark: false,
            pending: None,
            key,
            user,
        })
    }

    /// The position after which the query reads, and the versions of its named streams there.
    pub(super) fn start(&self) -> (u64, BTreeMap<String, u64>) {
        (self.start.position, self.start.versions.clone())
    }

    /// Where the query begins to read its materialized views.
    pub(super) fn views(&self, query: &Query) -> ViewReader {
        ViewReader::new(query.views(), &self.start.cursors)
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
        self.mark_pending();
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

    /// The engine has processed a change of a view. A batch of the first copy cannot be read again once
    /// the view has changed, so the mark moves as soon as the rows of each change are produced.
    pub(super) fn has_pushed(&mut self, update: ViewUpdate, counts: Counts) {
        if self.follows_cursors && self.is_at_mark {
            self.pending = Some((update, counts));
            self.mark_pending();
        }
    }

    fn mark_pending(&mut self) {
        let rows = self.produced.count - self.start.changes.count;
        if let Some((update, counts)) = self.pending.take_if(|(_, counts)| counts.rows == rows) {
            let mark = &mut self.sent.mark;
            update.advance(&mut mark.cursors);
            mark.events = self.start.events + counts.events;
            mark.changes = self.produced;
        }
    }

    /// Whether a late event is new to the client.
    pub(super) const fn is_new_late(&self, position: u64) -> bool {
        position > self.sent.last_late
    }

    /// The engine has read `events` up to `position`. Equal rows alone would not show that an event is
    /// missing in a window that is still open.
    pub(super) fn has_read(&mut self, position: u64, events: u64) -> Result<(), Refusal> {
        self.is_at_mark = false;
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
    pub(super) fn mark(
        &mut self,
        progress: &Progress,
        versions: BTreeMap<String, u64>,
        cursors: &[ViewCursor],
    ) {
        let Progress { position, events, skipped, .. } = *progress;
        self.is_at_mark = !self.is_replaying() || self.follows_cursors;
        if self.is_at_mark {
            let changes = self.produced;
            let cursors = cursors.to_vec();
            self.sent.mark = BatchMark { position, versions, events, skipped, changes, cursors };
        }
    }

    /// The token for the next response, which may have late events up to a position.
    pub(super) fn token(&mut self, last_late: Option<u64>) -> Vec<u8> {
        self.sent.last_late = last_late.unwrap_or(self.sent.last_late);
        if !self.sent.mark.cursors.is_empty() {
            self.sent.signature =
                signature::sign(&self.key, &self.sent.mark.cursors_for(self.user));
        }
        self.sent.encode_to_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_state_machine::testing::Harness;

    /// Plans a live query as a node does, and returns its next token.
    fn start(h: &Harness, token: &[u8]) -> Result<Vec<u8>, Refusal> {
        let (view, sql) = (h.view(), "SELECT k FROM s EMIT CHANGES");
        let mut definitions = Definitions::read(&view).expect("readable");
        set_start(&mut definitions, token, 0, true);
        definitions.add_local("CREATE SOURCE s (k INT) FROM STREAM 's'").expect("valid");
        let query = definitions.catalog().query(sql).expect("valid");
        let resume_token = token.to_vec().into();
        let request = ExecuteRequest { sql: sql.into(), resume_token, ..Default::default() };
        Ok(Delivery::new(&view, &request, &query)?.token(None))
    }

    #[test]
    fn a_token_of_other_semantics_is_refused() {
        let h = Harness::new();
        let token = start(&h, &[]).unwrap();
        start(&h, &token).unwrap();
        for semantics in [0, SEMANTICS + 1] {
            let other = ResumeToken { semantics, ..ResumeToken::parse(&token).unwrap() };
            let refusal = start(&h, &other.encode_to_vec()).unwrap_err();
            assert!(refusal.message.contains("other SQL semantics: run it again"), "{refusal:?}");
        }
    }
}
