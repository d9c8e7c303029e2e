//! The interface of a node for the services and for the node's own tasks.

mod confirm_grant;
pub(crate) mod intact;
mod leadership;
mod log;
mod open_call;
pub(crate) mod proposal;

use std::{
    net::IpAddr,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
};

use tokio::{sync::watch, time::Instant as Deadline};

use crate::{
    Directory, Feed, FeedHead, Mailbox, Outages, Support,
    calls::{CallKind, Reply, confirm::ReadRequest, grant::Grant, pending::CallResult},
    handle::open_call::{OpenCall, refused, stopping, within},
    replica::Event,
    threads::shared::{MonitorReport, NodeShared},
};
use quorate_metrics::{Metrics, ReadStage};
use quorate_proto::{
    cluster::v1::{MemberState, NodeStatus},
    command::v1::{Origin, Outcome, Reason, Refusal, command},
    refusal,
};
use quorate_state_machine::{ApplyFailure, Rights, View, cancellation, may_wait, policy};
use quorate_types::{Duration, LogIndex, LogTime, NodeId, SessionId, Term};

/// The timeout of one shared read.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay before a failed read is retried.
const CONFIRMATION_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A running node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Handle {
    pub(crate) shared: Arc<NodeShared>,
}

impl Handle {
    /// Proposes a command of this node, which needs no grant.
    ///
    /// # Errors
    /// As [`Handle::propose_as`].
    pub fn propose(
        &self,
        op: command::Op,
        deadline: Option<Deadline>,
    ) -> impl Future<Output = Result<Outcome, Refusal>> {
        self.propose_as(None, Box::new(op), deadline, None)
    }

    /// Proposes a caller's command, here or at the leader, and waits until this node has applied it,
    /// and for the later command that completes it if its caller has to wait. The outcome may contain a
    /// refusal by the state machine. Dropping the future ends such a wait, and revokes what was granted
    /// but not received. A grant that has ended is never returned (`grant.rs`). If the outcome is an outline,
    /// `outline_view` gets a state whose history has its keys.
    ///
    /// # Errors
    /// A refusal by the node. Its reason shows whether the command was not proposed or its outcome
    /// is unknown.
    pub async fn propose_as(
        &self,
        caller: Option<(&Rights, Option<IpAddr>)>,
        op: Box<command::Op>,
        deadline: Option<Deadline>,
        outline_view: Option<&std::sync::Mutex<Option<View>>>,
    ) -> Result<Outcome, Refusal> {
        let shared = &self.shared;
        let tuning = &self.shared.tuning;
        shared.admit_keys(&op)?;
        let mut open = if may_wait(&op) {
            OpenCall::begin(shared, &shared.waiters, tuning.waiters_max)?
        } else {
            OpenCall::begin(shared, &shared.open_calls, tuning.calls_max)?
        };
        open.cancellation = cancellation(&op, self.origin(open.sequence)).map(Box::new);
        let sequence = open.sequence;
        let cancellation = open.cancellation.clone();
        let is_identified = !policy(&op).request_id().is_empty();
        let service = match &*op {
            command::Op::Register(request) => request.service.clone(),
            _ => String::new(),
        };
        let command = self.encode(sequence, caller, *op);
        let kind = CallKind::Propose { command, cancellation: cancellation.clone() };
        let began = Deadline::now();
        let outcome = match open.call(kind, deadline).await? {
            CallResult::Outcome(outcome, view) => {
                if let Some((view, slot)) = view.zip(outline_view) {
                    *quorate_types::lock(slot) = Some(view);
                }
                outcome
            }
            CallResult::Reply(reply) => return Err(refused(reply)),
        };
        if let Some(grant) = Grant::to_confirm(&outcome, &service, began.elapsed()) {
            // Boxed, so that the future of every other command stays small.
            Box::pin(self.confirm_grant(grant, sequence, cancellation, is_identified, deadline))
                .await?;
        }
        Ok(outcome)
    }

    /// Waits until this node's state contains everything acknowledged before the call (ReadIndex).
    ///
    /// # Errors
    /// If no leader confirms it in time.
    pub async fn read_barrier(&self, deadline: Option<Deadline>) -> Result<(), Refusal> {
        let index = self.read_index(deadline).await?;
        self.wait_applied(index, deadline).await
    }

    /// An index that was committed when this was called.
    ///
    /// # Errors
    /// If no leader confirms it in time.
    pub async fn read_index(&self, deadline: Option<Deadline>) -> Result<LogIndex, Refusal> {
        let open =
            OpenCall::begin(&self.shared, &self.shared.open_calls, self.shared.tuning.calls_max)?;
        match open.call(CallKind::Read, deadline).await? {
            CallResult::Reply(Reply::ReadIndex(index)) => Ok(index),
            CallResult::Reply(reply) => Err(refused(reply)),
            CallResult::Outcome(..) => Err(refusal(Reason::NoQuorum, "not an answer to a read")),
        }
    }

    /// Waits until this node has applied the log up to `index`.
    ///
    /// # Errors
    /// If the deadline passes or the node stops first.
    pub async fn wait_applied(
        &self,
        index: LogIndex,
        deadline: Option<Deadline>,
    ) -> Result<(), Refusal> {
        if self.shared.feed.head().index >= index {
            return Ok(());
        }
        let began = Deadline::now();
        let mut head = self.shared.feed.subscribe();
        let applied = head.wait_for(|head| head.index >= index);
        match within(deadline, applied).await {
            Some(Ok(_)) => {
                let span = began.elapsed();
                self.shared.metrics.observe_read_stage(ReadStage::Apply, span);
                quorate_metrics::note(|trace| trace.apply = Some(span));
                Ok(())
            }
            Some(Err(_)) => Err(stopping()),
            None => {
                let message = format!("this node has not applied the log up to {index} in time");
                Err(refusal(Reason::DeadlineExceeded, message).with("index", index))
            }
        }
    }

    /// Waits until this node has applied everything that was committed anywhere when this was
    /// called, however long that takes, and returns the feed's position then. On a node that is cut
    /// off, it does not return. Must be called inside a tokio runtime.
    pub async fn confirmed_head(&self) -> FeedHead {
        let ReadRequest { mut completed, number, starts_task } =
            self.shared.confirmations.request_read();
        if starts_task {
            tokio::spawn(confirm_reads(Arc::downgrade(&self.shared)));
        }
        let response =
            completed.wait_for(|read| read.number >= number).await.map(|read| read.index);
        let mut head = self.feed().subscribe();
        if let Ok(index) = response
            && let Ok(head) = head.wait_for(|head| head.index >= index).await
        {
            return *head;
        }
        // The node has stopped, and every stream with it.
        core::future::pending().await
    }

    /// This node's current state, without asking other nodes.
    #[must_use]
    pub fn view(&self) -> View {
        self.shared.view()
    }

    /// Renews a session with the leader, which answers after a quorum round that began after the
    /// call (rule 29). Returns the TTL, which counts from before the call.
    ///
    /// # Errors
    /// If the session has ended, or no leader confirms in time.
    pub async fn renew(
        &self,
        session: SessionId,
        deadline: Option<Deadline>,
    ) -> Result<Duration, Refusal> {
        self.call_lessor(CallKind::Renew { session }, deadline).await
    }

    /// The time until a session expires, by the leader's timer. It does not renew the session.
    ///
    /// # Errors
    /// As [`Handle::renew`].
    pub async fn time_left(
        &self,
        session: SessionId,
        deadline: Option<Deadline>,
    ) -> Result<Duration, Refusal> {
        self.call_lessor(CallKind::TimeLeft { session }, deadline).await
    }

    async fn call_lessor(
        &self,
        kind: CallKind,
        deadline: Option<Deadline>,
    ) -> Result<Duration, Refusal> {
        let open =
            OpenCall::begin(&self.shared, &self.shared.open_calls, self.shared.tuning.calls_max)?;
        match open.call(kind, deadline).await? {
            CallResult::Reply(Reply::Renewed(ttl)) => Ok(ttl),
            CallResult::Reply(reply) => Err(refused(reply)),
            CallResult::Outcome(..) => Err(refusal(Reason::NoQuorum, "not an answer to a renewal")),
        }
    }

    /// Transfers leadership.
    ///
    /// # Errors
    /// If the target does not take over.
    pub async fn transfer(
        &self,
        target: Option<NodeId>,
        deadline: Option<Deadline>,
    ) -> Result<(NodeId, Term), Refusal> {
        let open =
            OpenCall::begin(&self.shared, &self.shared.open_calls, self.shared.tuning.calls_max)?;
        let leader = match open.call(CallKind::Transfer { target }, deadline).await? {
            CallResult::Reply(Reply::Transferred(leader)) => leader,
            CallResult::Reply(reply) => return Err(refused(reply)),
            CallResult::Outcome(..) => {
                return Err(refusal(Reason::TransferAborted, "not an answer to a transfer"));
            }
        };
        // This node may learn of the new leader a little later than the old leader did.
        let mut status = self.watch_status();
        let follows = status.wait_for(|status| status.leader_id == leader.value());
        let term = match within(deadline, follows).await {
            Some(Ok(status)) => status.term,
            Some(Err(_)) | None => self.status().term,
        };
        Ok((leader, Term::new(term)))
    }

    /// Marks the namespaces whose quota has lately refused events that would still not fit.
    pub fn mark_full(&self, namespaces: &mut [quorate_proto::auth::v1::Namespace]) {
        self.shared.full_namespaces.mark(self.shared.clock.now(), namespaces);
    }

    /// Checks that a command may use the reserve of the disks.
    ///
    /// # Errors
    /// `NO_SPACE` once a quarter of the reserve is used.
    pub fn admit_reserve(&self) -> Result<(), Refusal> {
        self.shared.space.admit_reserve()
    }

    /// The time of day by this node's clock, or by the cluster's if that clock is more than 5 s wrong. It does not
    /// follow a jump of the clocks that log time has not followed.
    #[must_use]
    pub fn time_of_day(&self) -> LogTime {
        self.shared.time_of_day()
    }

    /// The jump of the clocks that log time has not followed.
    #[must_use]
    pub fn clock_jump(&self) -> Option<Duration> {
        self.shared.clock_jump()
    }

    /// Asks the leader to accept the jump of the clocks, and returns its size; `None` if there is none. The
    /// request may be lost, so repeat it until then.
    pub fn accept_clock_jump(&self) -> Option<Duration> {
        self.shared.clock_jump().inspect(|_| self.shared.send(Event::AcceptClockJump))
    }

    /// The status of this node.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        self.shared.node_status()
    }

    /// Replaces the part of the status that follows from this node's metrics.
    pub fn set_monitor_report(&self, report: MonitorReport) {
        self.shared.monitor_report.store(Arc::new(report));
    }

    /// The leader that this node knows. Cheaper than [`Handle::status`].
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.shared.leader()
    }

    /// How many committed entries this node has yet to apply. Cheaper than [`Handle::status`].
    #[must_use]
    pub fn apply_lag(&self) -> u64 {
        self.shared.apply_lag()
    }

    /// This node's term. Cheaper than [`Handle::status`].
    #[must_use]
    pub fn term(&self) -> Term {
        Term::new(self.shared.status_changes.borrow().term)
    }

    /// Whether this follower lacks more than 1,000 entries and two seconds of the log. It then
    /// refuses commands with `NOT_LEADER`. [`Handle::watch_status`] notifies of a change.
    #[must_use]
    pub fn is_far_behind(&self) -> bool {
        self.shared.is_far_behind.load(Ordering::Relaxed)
    }

    /// The entry that this node cannot apply, if there is one.
    #[must_use]
    pub fn apply_failure(&self) -> Option<Arc<ApplyFailure>> {
        self.shared.apply_failure.load_full()
    }

    /// Reports when this node cannot serve.
    #[must_use]
    pub fn outages(&self) -> Outages {
        Outages(Some(self.shared.outage.subscribe()))
    }

    /// The status of this node, with notifications when role, leader, term or problem change.
    #[must_use]
    pub fn watch_status(&self) -> watch::Receiver<NodeStatus> {
        self.shared.status_changes.subscribe()
    }

    /// The status of the repair of this node's state, with notifications.
    #[must_use]
    pub fn watch_repair(&self) -> watch::Receiver<crate::repair::RepairStatus> {
        self.shared.repair.subscribe()
    }

    /// The applied changes, for watchers.
    #[must_use]
    pub fn feed(&self) -> &Arc<Feed> {
        &self.shared.feed
    }

    /// The identity of this node and the known members.
    #[must_use]
    pub fn directory(&self) -> &Arc<Directory> {
        &self.shared.directory
    }

    /// Where the transport delivers received messages.
    #[must_use]
    pub fn mailbox(&self) -> Mailbox {
        Mailbox { shared: Arc::clone(&self.shared) }
    }

    /// Updates the metrics that are only computed on request.
    pub fn measure(&self) {
        let status = self.status();
        let metrics = self.metrics();
        metrics
            .set_progress(LogIndex::new(status.commit_index), LogIndex::new(status.applied_index));
        let open = |counter: &AtomicUsize| counter.load(Ordering::Relaxed);
        metrics.set_calls(open(&self.shared.open_calls), open(&self.shared.waiters));
        let head = self.shared.feed.head();
        metrics.measure_readers(head.kv_revision, head.revision, head.position);
        metrics.measure_overload();
        metrics.set_feature_levels(status.feature_level, status.supported_feature_level);
        metrics.set_state_size(status.state_bytes);
        let roster = self.directory().roster();
        for (state, name) in [
            (MemberState::Reserved, "reserved"),
            (MemberState::CatchingUp, "catching_up"),
            (MemberState::Learner, "learner"),
            (MemberState::Voter, "voter"),
            (MemberState::Leaving, "leaving"),
        ] {
            metrics.set_members(
                name,
                roster.members().filter(|member| member.state() == state).count(),
            );
        }
    }

    /// The node's metrics.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }

    /// Redirects the calls that wait for a lock to another node; those with a request id keep their
    /// positions in the queue. From now on, no call waits here.
    pub fn redirect_waiters(&self) {
        self.shared.send(Event::Leaving);
    }

    /// Shows in the status that this node is about to stop.
    pub fn set_draining(&self) {
        self.shared.draining.store(true, Ordering::Relaxed);
    }

    fn origin(&self, sequence: u64) -> Origin {
        let node_id = self.shared.directory.node_id.value();
        Origin { node_id, boot: self.shared.boot, sequence }
    }

    /// Sets the feature level above which the cluster is not raised; 0 is no limit. The transport
    /// must announce it afterwards.
    pub fn set_feature_level_max(&self, level: u32) {
        self.shared.feature_level_max.store(level, Ordering::Relaxed);
        self.mailbox().announced(self.shared.directory.node_id, Support::capped_at(level));
    }

    /// Sets the memory of the index of keys from which new keys are rejected, in bytes; 0 is no limit.
    pub fn set_index_memory(&self, bytes: u64) {
        self.shared.index.max.store(bytes, Ordering::Relaxed);
    }

    /// Raises the alarm for an invalid settings file; an empty text clears it.
    pub fn set_settings_problem(&self, text: &str) {
        self.shared.settings_problem.store((!text.is_empty()).then(|| Arc::new(text.to_owned())));
    }

    /// Sets the required free disk space in bytes, from the next check on; 0 disables the check.
    pub fn set_min_free_disk(&self, bytes: u64) {
        self.shared.min_free_disk.store(bytes, Ordering::Relaxed);
    }
}

/// Sends reads until no stream waits for a response. Does not keep a stopped node alive.
async fn confirm_reads(node: Weak<NodeShared>) {
    while let Some(shared) = node.upgrade() {
        let Some(read_number) = shared.confirmations.next() else { return };
        let node = Handle { shared: Arc::clone(&shared) };
        let index = node.read_index(Some(Deadline::now() + CONFIRMATION_TIMEOUT)).await;
        if let Ok(index) = index {
            shared.confirmations.complete(read_number, index);
            continue;
        }
        drop((node, shared));
        tokio::time::sleep_until(Deadline::now() + CONFIRMATION_RETRY_DELAY).await;
    }
}
