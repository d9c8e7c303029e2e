//! The functions that update the metrics of a node.

use std::sync::atomic::Ordering;

use quorate_net::Meter;

use crate::{
    MethodMetrics, Metrics, OverloadReading, QueryKind, Queue,
    connections::{FailureLabel, FileLabel, ListenerLabel, ReloadLabel},
    metrics::{KindLabel, RoleLabel, reason_label},
    overload::{Limit, RefusalLabel},
    readers::{Reader, ReaderKind},
    stages::{ReadStage, Stage, WalBatch},
};
use quorate_raft::{Campaigned, RoleKind};
use quorate_types::{Duration, Instant, LogIndex, Position, Revision, Term};

const ROLES: [RoleKind; 4] =
    [RoleKind::Follower, RoleKind::PreCandidate, RoleKind::Candidate, RoleKind::Leader];

impl Metrics {
    /// Sets whether the settings file is invalid, and how many of its changes need a restart.
    pub fn set_settings(&self, rejected: bool, pending: usize) {
        self.inner.settings.rejected.set(rejected.into());
        self.inner.settings.pending.set(pending.try_into().unwrap_or(i64::MAX));
    }

    /// Sets the limit of memory, and the bytes that each setting allows.
    pub fn set_memory(&self, limit: u64, budgets: impl Iterator<Item = (&'static str, u64)>) {
        let settings = &self.inner.settings;
        let signed = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
        settings.memory_limit.set(signed(limit));
        for (setting, bytes) in budgets {
            settings.budgets.get_or_create(&[("setting", setting)]).set(signed(bytes));
        }
    }

    /// Sets whether a probe of the data directory fails.
    pub fn set_cannot_store(&self, fails: bool) {
        self.inner.outputs.cannot_store.set(fails.into());
    }

    /// Records a probe of the data directory that has written and synced.
    pub fn observe_disk_probe(&self, span: Duration) {
        self.inner.histograms.probe.observe_time(span, 1);
    }

    /// Sets how many log lines this process has dropped.
    pub fn set_log_lines_dropped(&self, total: u64) {
        self.inner
            .outputs
            .dropped_lines
            .inner()
            .fetch_max(total, core::sync::atomic::Ordering::Relaxed);
    }

    /// Sets the jump of the clocks that log time has not followed.
    pub fn set_clock_jump(&self, jump: Duration) {
        self.inner.clocks.jump.set(jump.as_secs_f64());
    }

    /// Sets the number of members that are in a state.
    pub fn set_members(&self, state: &'static str, members: usize) {
        self.inner.cluster.members.get_or_create(&[("state", state)]).set(clamp(members as u64));
    }

    /// Sets the numbers of keys, sessions and grants of locks in the state.
    pub fn set_counts(&self, keys: u64, sessions: u64, locks: u64) {
        self.inner.cluster.keys.set(clamp(keys));
        self.inner.cluster.sessions.set(clamp(sessions));
        self.inner.cluster.locks.set(clamp(locks));
    }

    /// Sets the longest lag of an archive, in seconds.
    pub fn set_archive_lag(&self, seconds: u64) {
        self.inner.cluster.archive_lag.set(clamp(seconds));
    }

    /// Sets the number of erasures that are not done.
    pub fn set_erasures(&self, running: u64) {
        self.inner.cluster.erasures.set(clamp(running));
    }

    /// Sets how many commits and aborts of transactions the state has ever stored.
    pub fn set_decisions(&self, commits: u64, aborts: u64) {
        for (state, count) in [("committed", commits), ("aborted", aborts)] {
            let counter = self.inner.transactions.decisions.get_or_create(&[("state", state)]);
            // Concurrent scrapes must not set it back.
            counter.inner().fetch_max(count, Ordering::Relaxed);
        }
    }

    /// Sets the number of branches in doubt, the age of the oldest, and that of the oldest last scan.
    pub fn set_in_doubt(&self, branches: u64, oldest: Duration, oldest_scan: Duration) {
        self.inner.transactions.in_doubt.set(clamp(branches));
        self.inner.transactions.oldest_in_doubt.set(oldest.as_secs_f64());
        self.inner.transactions.oldest_scan.set(oldest_scan.as_secs_f64());
    }

    /// Sets the size of the state, in bytes.
    pub fn set_state_size(&self, bytes: u64) {
        self.inner.cluster.state_bytes.set(clamp(bytes));
    }

    /// Records that this node has sent a complete backup at this time, in seconds since 1970.
    pub fn record_backup(&self, at: i64) {
        self.inner.cluster.backup.set(at);
    }

    /// Counts commands that this node proposed as the leader.
    pub fn record_proposals(&self, commands: usize) {
        self.inner.proposals.inc_by(commands as u64);
    }

    /// Counts calls that arrived on a stream of batches.
    pub fn record_batched_calls(&self, calls: usize) {
        self.inner.batched_calls.inc_by(calls as u64);
    }

    /// Sets the number of instances that this node probes.
    pub fn set_probed_instances(&self, instances: usize) {
        self.inner.discovery.probed.set(instances.try_into().unwrap_or(i64::MAX));
    }

    /// Counts a probe of an instance.
    pub fn record_probe(&self, failed: bool) {
        self.inner.discovery.probes.inc();
        self.inner.discovery.failures.inc_by(failed.into());
    }

    /// Counts a DNS query.
    pub fn record_dns_query(&self) {
        self.inner.discovery.dns_queries.inc();
    }

    /// Counts an update that an xDS client has rejected.
    pub fn record_xds_rejection(&self) {
        self.inner.discovery.xds_rejections.inc();
    }

    /// Changes the number of instances that xDS clients do not get.
    pub fn add_xds_omitted(&self, change: i64) {
        self.inner.discovery.xds_omitted.inc_by(change);
    }

    /// Counts entries that this node applied in one batch, and records the time since their commit.
    pub fn record_applied(&self, entries: usize, since_commit: Duration) {
        self.inner.applied.inc_by(entries as u64);
        self.inner.histograms.apply_entries.observe(entries as u64, 1);
        self.observe_stage(Stage::Apply, since_commit, entries);
    }

    /// Records the duration of a stage for `writes` writes.
    pub fn observe_stage(&self, stage: Stage, span: Duration, writes: usize) {
        self.inner.histograms.writes.of(stage).observe_time(span, writes as u64);
    }

    /// Records the duration of a stage of a linearizable read.
    pub fn observe_read_stage(&self, stage: ReadStage, span: Duration) {
        self.inner.histograms.reads.of_read(stage).observe_time(span, 1);
    }

    /// Records one write and fsync of the log.
    pub fn observe_wal_batch(&self, batch: WalBatch) {
        let inner = &*self.inner;
        inner.histograms.fsync.observe_time(batch.fsync, 1);
        inner.histograms.fsync_entries.observe(batch.entries as u64, 1);
        inner.histograms.fsync_bytes.observe(batch.bytes, 1);
        if batch.entries > 0 {
            self.observe_stage(Stage::Append, batch.append, batch.entries);
            self.observe_stage(Stage::Fsync, batch.fsync, batch.entries);
        }
        inner.wal_batches.push(batch);
    }

    /// The log batch that contains the data passed to the writer at this time, if it is among the
    /// latest ones.
    #[must_use]
    pub fn wal_batch_at(&self, handed: Instant) -> Option<WalBatch> {
        self.inner.wal_batches.at(handed)
    }

    /// Records how many events the driver processed in a batch.
    pub fn observe_turn(&self, events: usize) {
        self.inner.histograms.turn_events.observe(events as u64, 1);
        self.set_queue(Queue::Driver, events as u64);
    }

    /// Sets the depth of a queue.
    pub fn set_queue(&self, queue: Queue, depth: u64) {
        self.inner.queues[queue as usize].set(clamp(depth));
    }

    /// Sets this node's Raft role.
    pub fn set_role(&self, role: RoleKind) {
        for each in ROLES {
            let label = RoleLabel { role: role_name(each) };
            self.inner.role.get_or_create(&label).set(i64::from(each == role));
        }
    }

    /// Sets this node's term.
    pub fn set_term(&self, term: Term) {
        self.inner.term.set(clamp(term.value()));
    }

    /// Sets the commit and apply indexes of this node.
    pub fn set_progress(&self, commit: LogIndex, applied: LogIndex) {
        self.inner.commit_index.set(clamp(commit.value()));
        self.inner.applied_index.set(clamp(applied.value()));
        self.set_queue(Queue::Apply, commit.value().saturating_sub(applied.value()));
    }

    /// Sets the free and the required space in the file system of the data directory, and whether
    /// it is too little.
    pub fn set_disk_space(&self, free: u64, needed: u64, short: bool) {
        let values = [clamp(free), clamp(needed), i64::from(short)];
        for (gauge, value) in self.inner.disk.iter().zip(values) {
            gauge.set(value);
        }
    }

    /// Sets the free space that events must leave, and whether this node's disk stops them.
    pub fn set_event_space(&self, needed: u64, rejects: bool) {
        let [.., min_free, rejected] = &self.inner.disk;
        min_free.set(clamp(needed));
        rejected.set(rejects.into());
    }

    /// Counts a change of the leader as seen by this node.
    pub fn record_leader_change(&self) {
        self.inner.leader_changes.inc();
    }

    /// Counts an election or a pre-vote round of this node.
    pub fn record_campaign(&self, campaign: Campaigned) {
        let family = if campaign.pre_vote { &self.inner.pre_votes } else { &self.inner.elections };
        family.get_or_create(&reason_label(campaign.reason)).inc();
    }

    /// The counters of a Quorate method. `service` is its full name; both must be constants from
    /// the protos, because each pair creates a permanent row. Look it up once, not per request.
    #[must_use]
    pub fn method(&self, service: &str, method: &str) -> MethodMetrics {
        self.inner.methods.of(service, method)
    }

    /// Sets how many calls of this node's clients wait for a response, and how many for a lock.
    pub fn set_calls(&self, open: usize, waiting_for_locks: usize) {
        self.inner.open_calls.set(clamp(open as u64));
        self.inner.lock_waiters.set(clamp(waiting_for_locks as u64));
    }

    /// Registers a stream's reader with its start position.
    #[must_use]
    pub fn reader(&self, kind: ReaderKind, position: u64) -> Reader {
        self.inner.readers.open(kind, position)
    }

    /// Compares the positions of open streams with the newest revisions and the last event.
    pub fn measure_readers(&self, kv_revision: Revision, revision: Revision, position: Position) {
        for kind in ReaderKind::ALL {
            let head = match kind {
                ReaderKind::Keys => kv_revision.value(),
                ReaderKind::Changes => revision.value(),
                ReaderKind::Events => position.value(),
            };
            let (count, lag) = self.inner.readers.measure(kind, head);
            let label = KindLabel { kind: kind.name() };
            self.inner.reader_count.get_or_create(&label).set(clamp(count));
            self.inner.reader_lag.get_or_create(&label).set(clamp(lag));
        }
    }

    /// Counts a reader that fell behind and had to continue from stored history.
    pub fn record_fell_behind(&self) {
        self.inner.fell_behind.inc();
    }

    /// Sets the size of the entries that are only on disk.
    pub fn set_stored_log(&self, bytes: u64) {
        self.inner.stored_log.held.set(bytes.cast_signed());
    }

    /// The memory of the index of keys and its limit, in bytes.
    pub fn set_index(&self, bytes: u64, limit: u64) {
        self.inner.index.bytes.set(bytes.cast_signed());
        self.inner.index.limit.set(i64::try_from(limit).unwrap_or(i64::MAX));
    }

    /// Counts entries that were read from disk for a member.
    pub fn record_log_read(&self, entries: usize, bytes: usize) {
        self.inner.stored_log.entries.inc_by(entries as u64);
        self.inner.stored_log.bytes.inc_by(bytes as u64);
    }

    /// Counts a read of old entries that failed.
    pub fn record_log_read_failure(&self) {
        self.inner.stored_log.failures.inc();
    }

    /// Sets the number of files with saved rows.
    pub fn set_saved_files(&self, files: usize) {
        self.inner.scrub.saved_files.set(files.try_into().unwrap_or(i64::MAX));
    }

    /// Counts a comparison of this node's state by a scrub.
    pub fn record_scrub(&self) {
        self.inner.scrub.comparisons.inc();
    }

    /// Sets whether this node's state differs from that of the others.
    pub fn set_state_differs(&self, differs: bool) {
        self.inner.scrub.differs.set(differs.into());
    }

    /// Counts a completed repair.
    pub fn record_repair(&self, kind: &'static str) {
        self.inner.repairs.completed.get_or_create(&[("kind", kind)]).inc();
    }

    /// Sets how many repairs this disk has needed recently.
    pub fn set_recent_repairs(&self, count: usize) {
        self.inner.repairs.recent.set(i64::try_from(count).unwrap_or(i64::MAX));
    }

    /// Sets how often this node has restarted recently.
    pub fn set_recent_restarts(&self, count: usize) {
        self.inner.cluster.recent_restarts.set(clamp(count as u64));
    }

    /// Sets whether a repair is in progress.
    pub fn set_repairing(&self, is_active: bool) {
        self.inner.repairs.active.set(is_active.into());
    }

    /// Sets the number of damaged ranges of which no member has a copy.
    pub fn set_lost_ranges(&self, count: usize) {
        self.inner.repairs.lost.set(i64::try_from(count).unwrap_or(i64::MAX));
    }

    /// Counts requests that this node forwarded to the leader.
    pub fn record_forwards(&self, requests: usize) {
        self.inner.forwards.inc_by(requests as u64);
    }

    /// Counts a read of this node's clients that another node answered.
    pub fn record_read_forwarded(&self) {
        self.inner.reads_forwarded.inc();
    }

    /// Counts a read that this node answered for another node.
    pub fn record_read_for_peer(&self) {
        self.inner.reads_for_peers.inc();
    }

    /// Counts a snapshot that was sent by this node and installed by a member.
    pub fn record_snapshot_sent(&self) {
        self.inner.snapshots.sent.inc();
    }

    /// Counts a snapshot that this node installed.
    pub fn record_snapshot_installed(&self) {
        self.inner.snapshots.installed.inc();
    }

    /// Counts the bytes of commands in an append that this node received.
    pub fn record_log_received(&self, bytes: usize) {
        self.inner.snapshots.log_received.inc_by(bytes as u64);
    }

    /// Sets the free disk space that this node waits for in order to catch up, in bytes.
    pub fn set_catch_up_needs(&self, bytes: u64) {
        self.inner.snapshots.needs.set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }

    /// Counts a snapshot chunk that this node sent, including retransmissions.
    pub fn record_snapshot_chunk_sent(&self, bytes: usize) {
        self.inner.snapshots.out.record(bytes);
    }

    /// Counts a snapshot chunk that this node received and stored.
    pub fn record_snapshot_chunk_received(&self, bytes: usize) {
        self.inner.snapshots.received.record(bytes);
    }

    /// Sets the number of peers that this node cannot resolve or dial.
    pub fn set_failing_links(&self, count: usize) {
        self.inner.links.failing.set(i64::try_from(count).unwrap_or(i64::MAX));
    }

    /// Sets whether this node leads and cannot commit.
    pub fn set_cannot_commit(&self, cannot: bool) {
        self.inner.links.cannot_commit.set(cannot.into());
    }

    /// Sets the feature level of the state, and the highest that this program supports.
    pub fn set_feature_levels(&self, current: u32, supported: u32) {
        self.inner.levels.current.set(current.into());
        self.inner.levels.supported.set(supported.into());
    }

    /// Sets the largest deviation of a clock, and how far log time is ahead of the clocks.
    pub fn set_clocks(&self, deviation: Duration, lead: Duration) {
        self.inner.clocks.deviation.set(deviation.as_secs_f64());
        self.inner.clocks.lead.set(lead.as_secs_f64());
    }

    /// Sets the source of the gauges. Only the first call has an effect.
    pub fn read_overload(&self, read: impl Fn() -> OverloadReading + Send + Sync + 'static) {
        let _ = self.inner.overload.read.set(Box::new(read));
    }

    /// Sets the source of the gauges for the memory of connections. Only the first call has an effect.
    pub fn read_connection_memory(&self, memory: std::sync::Arc<quorate_net::ConnectionMemory>) {
        let _ = self.inner.overload.memory.set(memory);
    }

    /// Updates the gauges.
    pub fn measure_overload(&self) {
        let overload = &self.inner.overload;
        let count = |count: usize| clamp(count as u64);
        if let Some(memory) = overload.memory.get() {
            overload.buffered.set(count(memory.buffered_bytes()));
            overload.connection_state.set(count(memory.state_bytes()));
        }
        let Some(read) = overload.read.get() else { return };
        let OverloadReading { limit, in_flight, waiting } = read();
        overload.limit.set(count(limit));
        overload.in_flight.set(count(in_flight));
        overload.waiting.set(count(waiting));
    }

    /// Sets the number of running queries of a kind, and their memory in bytes.
    pub fn set_sql_usage(&self, kind: QueryKind, queries: usize, bytes: usize) {
        self.inner.sql.queries.get_or_create(&kind.label()).set(clamp(queries as u64));
        self.inner.sql.memory.get_or_create(&kind.label()).set(clamp(bytes as u64));
    }

    /// Sets the number of the cluster's persistent queries that are paused.
    pub fn set_sql_paused(&self, queries: usize) {
        self.inner.sql.paused.set(clamp(queries as u64));
    }

    /// Counts a log entry of a persistent query.
    pub fn record_sql_commit(&self, bytes: usize) {
        self.inner.sql.commits.inc();
        self.inner.sql.commit_bytes.inc_by(bytes as u64);
    }

    /// Counts a proposal of a persistent query that was rejected or has an unknown outcome.
    pub fn record_sql_commit_failure(&self) {
        self.inner.sql.commit_failures.inc();
    }

    /// Counts events that a query has read, and those of them that were late or skipped.
    pub fn record_sql_events(&self, kind: QueryKind, events: u64, late: u64, skipped: u64) {
        let sql = &self.inner.sql;
        for (counters, count) in [(&sql.events, events), (&sql.late, late), (&sql.skipped, skipped)]
        {
            counters.get_or_create(&kind.label()).inc_by(count);
        }
    }

    /// Counts a call that was denied or, unless `is_enforced`, only logged. `reason` is
    /// `unauthenticated`, `unchecked`, `permission`, `quota` or `rate`.
    pub fn record_denial(&self, reason: &'static str, is_enforced: bool) {
        self.inner.denials.add(reason, is_enforced, 1);
    }

    /// Counts the check of a JWT's signature with one key.
    pub fn record_signature_check(&self, is_valid: bool) {
        self.inner.jwts.checks.add(is_valid, 1);
    }

    /// Counts a fetch of an issuer's keys.
    pub fn record_key_refresh(&self, has_succeeded: bool) {
        self.inner.jwts.refreshes.add(has_succeeded, 1);
    }

    /// Sets the number of issuers whose last fetch has failed.
    pub fn set_failing_issuers(&self, count: usize) {
        self.inner.jwts.failing.set(i64::try_from(count).unwrap_or(i64::MAX));
    }

    /// Counts a rejected call; `class` is a constant.
    pub fn record_overload_refused(&self, class: &'static str, limit: Limit) {
        let reason = limit.unit();
        self.inner.overload.refused.get_or_create(&RefusalLabel { class, reason }).inc();
    }
}

impl Meter for Metrics {
    fn opened(&self, listener: &'static str) {
        self.inner.connections.open.get_or_create(&ListenerLabel { listener }).inc();
    }

    fn closed(&self, listener: &'static str) {
        self.inner.connections.open.get_or_create(&ListenerLabel { listener }).dec();
    }

    fn refused(&self, listener: &'static str) {
        self.inner.connections.refused.get_or_create(&ListenerLabel { listener }).inc();
    }

    fn budgeted(&self, listener: &'static str, has_entered: bool) {
        let gauges = &self.inner.connections.unauthenticated;
        gauges.get_or_create(&ListenerLabel { listener }).inc_by(if has_entered { 1 } else { -1 });
    }

    fn ended(&self, listener: &'static str, reason: &'static str) {
        self.inner.connections.closed.get_or_create(&FailureLabel { listener, reason }).inc();
    }

    fn handshake_failed(&self, listener: &'static str, reason: &'static str) {
        self.inner.connections.tls_failures.get_or_create(&FailureLabel { listener, reason }).inc();
    }

    fn certificates_reloaded(&self, listener: &'static str, accepted: bool) {
        let result = if accepted { "ok" } else { "failed" };
        self.inner.connections.tls_reloads.get_or_create(&ReloadLabel { listener, result }).inc();
    }

    fn certificate_expires(&self, listener: &'static str, file: &'static str, at: i64) {
        self.inner.connections.tls_expiry.get_or_create(&FileLabel { listener, file }).set(at);
    }
}

const fn role_name(role: RoleKind) -> &'static str {
    match role {
        RoleKind::Follower => "follower",
        RoleKind::PreCandidate => "pre_candidate",
        RoleKind::Candidate => "candidate",
        RoleKind::Leader => "leader",
    }
}

fn clamp(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
