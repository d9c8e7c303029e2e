//! Proposes the commands of a node's persistent queries.
//!
//! The node has one entry in flight, and waits after it, so that clients have the log half of the time.
//! Tenants take turns. The commits that wait meanwhile share the next entry.

use std::sync::{Arc, Mutex};

use prost::Message as _;
use tokio::{
    sync::oneshot,
    time::{Duration, Instant, sleep_until},
};

use quorate_net::{Budget, Resource, Tenant};
use quorate_persistent_query::EntrySize;
use quorate_proto::command::v1::{
    CommitQueries, CommitQuery, Reason, Refusal, command::Op, outcome,
};
use quorate_replica::Handle;
use quorate_state_machine::SHARED_COMMITS_MAX;
use quorate_types::lock;

/// The time limit of a proposal.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay after a proposal has failed, as without a leader or with a full disk.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The delay after an entry is as long as the entry took, and at most this.
const DELAY_MAX: Duration = Duration::from_millis(250);

/// The size from which an entry is large, in bytes.
const LARGE_BYTES: usize = 16 << 10;

/// If the log grows by no more entries than this during a small entry and the delay before it, the
/// next entry follows at once.
const IDLE_ENTRIES: u64 = 2;

/// A commit that any owner may take along.
#[derive(Debug)]
struct Waiting {
    commit: CommitQuery,
    /// Gets whether the commit is known to be applied.
    applied: oneshot::Sender<bool>,
}

#[derive(Debug)]
pub(super) struct Proposer {
    node: Handle,
    /// Held while an entry is in flight.
    turn: Arc<Budget>,
    /// When the next entry may start.
    next_start: Mutex<Instant>,
    /// At most one for each owner, the oldest first.
    waiting: Mutex<Vec<Waiting>>,
}

impl Proposer {
    pub(super) fn new(node: Handle) -> Self {
        Self {
            node,
            turn: Budget::new(Resource::Work, 1),
            next_start: Mutex::new(Instant::now()),
            waiting: Mutex::default(),
        }
    }

    /// Proposes a command. Returns whether it is known to be applied, and fails if the state machine
    /// refuses it, or with `NO_SPACE`.
    pub(super) async fn propose(&self, tenant: Tenant, op: Op) -> Result<bool, Refusal> {
        let commit = match op {
            Op::CommitQuery(commit) if commit.progress.is_some() => commit,
            alone => {
                let _turn = self.turn.acquire(tenant).await;
                let index = self.await_start().await;
                return self.send(alone, index).await;
            }
        };
        let query_id = commit.query_id;
        let (applied, mut outcome) = oneshot::channel();
        lock(&self.waiting).push(Waiting { commit, applied });
        let _turn = tokio::select! {
            biased;
            // The outcome is unknown if the owner that has taken the commit along was stopped.
            applied = &mut outcome => return Ok(applied.unwrap_or(false)),
            turn = self.turn.acquire(tenant) => turn,
        };
        let index = self.await_start().await;
        let (commits, owners): (Vec<_>, Vec<_>) =
            self.take_entry(query_id).into_iter().map(|next| (next.commit, next.applied)).unzip();
        let applied = self.send(Op::CommitQueries(CommitQueries { commits }), index).await?;
        for owner in owners {
            let _unless_stopped = owner.send(applied);
        }
        Ok(applied)
    }

    /// Takes the commit of a query, and the oldest others that fit into its entry.
    fn take_entry(&self, query_id: u64) -> Vec<Waiting> {
        let mut waiting = lock(&self.waiting);
        waiting.retain(|next| !next.applied.is_closed());
        waiting.sort_by_key(|next| next.commit.query_id != query_id);
        let size = EntrySize::default();
        let mut count = 0;
        let mut bytes = 0;
        let mut events = 0;
        let mut changes = 0;
        let mut state = 0;
        for Waiting { commit, .. } in waiting.iter().take(SHARED_COMMITS_MAX) {
            bytes += commit.encoded_len();
            events += commit.events.len();
            changes += commit.changes.len();
            state += commit.state_changes.len();
            let fits = bytes <= size.bytes
                && events <= size.events
                && changes <= size.rows()
                && state <= size.state_rows();
            if count > 0 && !fits {
                break;
            }
            count += 1;
        }
        waiting.drain(..count).collect()
    }

    fn index(&self) -> u64 {
        self.node.feed().head().index.value()
    }

    /// Waits for the end of the last entry's delay. Returns the log index from before that.
    async fn await_start(&self) -> u64 {
        let index = self.index();
        let start = *lock(&self.next_start);
        sleep_until(start).await;
        index
    }

    /// Proposes an entry, and sets the delay after it by how far the log has grown since `index`.
    async fn send(&self, op: Op, index: u64) -> Result<bool, Refusal> {
        let began = Instant::now();
        let bytes = op.encoded_len();
        let paused = if let Op::PauseQuery(pause) = &op { Some(pause.name.clone()) } else { None };
        // A commit that goes alone is a part of a larger one, or appends its output.
        let is_part = matches!(op, Op::CommitQuery(_));
        let is_commit = is_part || matches!(op, Op::CommitQueries(_));
        let outcome = self.node.propose(op, Some(began + ATTEMPT_TIMEOUT)).await;

        let is_large = is_part || bytes >= LARGE_BYTES;
        let is_log_idle = self.index().saturating_sub(index) <= IDLE_ENTRIES;
        let delay = match outcome {
            Ok(_) if is_log_idle && !is_large => Duration::ZERO,
            Ok(_) => DELAY_MAX.min(began.elapsed()),
            Err(_) => RETRY_INTERVAL,
        };
        *lock(&self.next_start) = Instant::now() + delay;

        match (outcome.map(|outcome| outcome.result), paused) {
            (Ok(Some(outcome::Result::Refusal(refusal))), _) => return Err(refusal),
            (Ok(Some(outcome::Result::CatalogChanged(done))), Some(query)) if done.changed => {
                // The reason may quote an event, and no erasure reaches this log.
                tracing::warn!(query, "query paused");
            }
            (Ok(_), _) if is_commit => self.node.metrics().record_sql_commit(bytes),
            (Ok(_), _) => {}
            (Err(refusal), _) => {
                tracing::debug!(error = refusal.message, "a query cannot commit yet");
                self.node.metrics().record_sql_commit_failure();
                return if refusal.reason() == Reason::NoSpace { Err(refusal) } else { Ok(false) };
            }
        }
        Ok(true)
    }
}
