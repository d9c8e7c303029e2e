//! Topics, partitions and groups, for the front end of Kafka's protocol.
//!
//! All names include the caller's namespace ([`Kafka::namespace`]). The commands without a method
//! here, such as `CreateTopic` and `CommitOffsets`, go to [`Api::execute_retried`].
//! A node that lags never reports that a topic or an offset does not exist.

mod brokers;
mod ids;
mod partitions;

use core::{future::poll_fn, task::Poll};
use std::sync::Arc;

use tokio::time::{Instant, sleep_until};

use crate::{call::Call, node::Api, operation::Permission, peers::Pending, retry::RETRY_TIMEOUT};
use quorate_net::Tenant;
use quorate_proto::{
    auth::v1::{Access, Kind},
    cluster::v1::MemberState,
    command::v1::{Reason, Refusal, command::Op, outcome},
    kafka::v1::{Group, Offset, ProduceRequest, ProduceResponse, SaveGroupRequest},
    refusal,
};
use quorate_replica::{Needs, to_refusal};
use quorate_state_machine::{self as machine, Names, RequiredAccess, Requirement, Selection, View};
use quorate_types::{Duration, Position};

pub use brokers::{Broker, Brokers};
pub use partitions::{FoundOffset, OffsetAt, ReadPosition};
pub use quorate_state_machine::Epochs;
pub use quorate_state_machine::{
    GROUP_BYTES_MAX, GroupSummary, OFFSET_METADATA_BYTES_MAX, PARTITIONS_MAX, Partition,
    RECORDS_MAX, StoredEvent, TYPE_BYTES_MAX, TopicInfo, validate,
};

/// The maximum number of topics or partitions that one read may name.
pub const NAMES_MAX: usize = 10_000;

/// A fetch returns at most this many bytes of events, or a single event.
pub const FETCH_BYTES_MAX: usize = 4 << 20;

/// A fetch of more partitions, or of more events, runs on a thread of its own.
const SHORT_PARTITIONS_MAX: usize = 32;
const SHORT_EVENTS_MAX: u64 = 256;

/// How long a node tries to catch up before it responds from its own state, or gives up.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);

/// A request for the records of partitions.
#[derive(Clone, Debug, Default)]
pub struct Fetch {
    /// The partitions; the first ones are served first. At most [`NAMES_MAX`].
    pub partitions: Vec<FetchFrom>,
    /// The fetch waits until there are this many bytes, by [`StoredEvent::size`].
    pub bytes_min: usize,
    /// The limit for all partitions, in bytes by [`StoredEvent::size`]; only the first event may
    /// exceed it.
    pub bytes_max: usize,
    /// The longest wait.
    pub wait: Duration,
}

/// A partition of a [`Fetch`].
#[derive(Clone, Debug, Default)]
pub struct FetchFrom {
    /// The topic.
    pub topic: String,
    /// The id that the topic must have.
    pub topic_id: Option<[u8; 16]>,
    /// The partition.
    pub partition: u32,
    /// The first offset.
    pub offset: i64,
    /// The limit for this partition, in bytes; one event may exceed it.
    pub bytes_max: usize,
}

/// What a fetch has found in a partition.
#[derive(Clone, Debug)]
pub struct Fetched {
    /// The partition with its bounds; [`Partition::offset_of`] gives the offset of an event.
    pub partition: Partition,
    /// The events. Compaction leaves gaps between their versions.
    pub events: Vec<StoredEvent>,
    /// Kafka's number for the codec to send them with; 0 is none.
    pub codec: u32,
}

/// Decides whether a fetch waits after a read, and for which events.
struct FetchStatus {
    /// The position of the view that was read.
    position: Position,
    /// Whether the fetch has found so much that it need not wait.
    is_enough: bool,
}

/// One result for each topic or partition of a request, in its order.
pub type Each<T> = Vec<Result<T, Refusal>>;

/// The part of the request layer that only Kafka's front end uses.
#[derive(Clone, Copy, Debug)]
pub struct Kafka<'a> {
    api: &'a Arc<Api>,
}

impl Api {
    /// The methods for Kafka's topics and groups.
    #[must_use]
    pub const fn kafka(self: &Arc<Self>) -> Kafka<'_> {
        Kafka { api: self }
    }
}

impl Kafka<'_> {
    /// The prefix of the caller's names of topics and groups: `NAMESPACE/`, or nothing.
    #[must_use]
    pub fn namespace(self, call: &Call) -> String {
        let home = call.rights.as_ref().and_then(|rights| rights.home());
        home.map(|home| format!("{}/", home.name)).unwrap_or_default()
    }

    /// How many nodes have synced a record when it is acknowledged: a majority of the voters.
    #[must_use]
    pub fn majority(self) -> usize {
        let roster = self.api.node.directory().roster();
        let voters = roster.members().filter(|member| member.state() == MemberState::Voter).count();
        voters / 2 + 1
    }

    /// The Raft term, if this node coordinates the groups now. The coordinator's state of groups
    /// from another term may be out of date. [`Api::follow_leader`] notifies of changes.
    #[must_use]
    pub fn coordinator_term(self) -> Option<u64> {
        let own = self.node_id();
        let coordinates = self.api.node.leader()?.value() == own
            || self
                .read_brokers(&self.api.node.view(), "")
                .is_ok_and(|brokers| brokers.leader == Some(own));
        coordinates.then(|| self.api.node.term().value())
    }

    /// Describes topics. Without a leader, the node responds from this node's state. A topic's result
    /// is `TOPIC_NOT_FOUND`, `INVALID_ARGUMENT` for an illegal name, `PERMISSION_DENIED` if the caller
    /// may neither read nor write it, or `NO_QUORUM` if this node cannot confirm one of these.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`; `TOO_LARGE` above [`NAMES_MAX`] names.
    pub async fn topics(self, names: Vec<String>, call: &Call) -> Result<Each<TopicInfo>, Refusal> {
        check_count(names.len())?;
        let catch_up = self.try_catch_up(call).await;
        let read = move |view: &View| view.topics(&names).map_err(to_refusal);
        let topics = self.api.scan_as(call, &Permission::Credential, read).await?;
        Ok(replace_unconfirmed(topics, &catch_up))
    }

    /// The topics of the caller's namespace that it may read or write, ordered by name and without
    /// their settings. Without a leader, the node responds from this node's state. A list that
    /// reaches its limit is cut and logged.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`; `OVERLOADED`.
    pub async fn all_topics(self, call: &Call) -> Result<Vec<TopicInfo>, Refusal> {
        call.admit_list()?;
        let _ = self.try_catch_up(call).await;
        let prefix = self.namespace(call);
        let read = move |view: &View| view.all_topics(&prefix).map_err(to_refusal);
        let (topics, is_cut) = self.api.scan_as(call, &Permission::Credential, read).await?;
        if is_cut {
            tracing::warn!(listed = topics.len(), "list of topics cut, clients must name the rest");
        }
        Ok(topics)
    }

    /// Checks that the caller may write a partition, and counts the records of a batch for the rate of
    /// its namespace. Call it before the batch is decompressed.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `PERMISSION_DENIED` or `NO_QUORUM`; `RATE_LIMITED` with the time to retry.
    pub async fn admit_batch(
        self,
        topic: &str,
        partition: u32,
        writes: usize,
        call: &Call,
    ) -> Result<(), (Refusal, Option<Instant>)> {
        let access = Access::Write;
        let partition = Some(partition);
        let wanted = Requirement::Partitions { access, topic, partition, writes };
        let rights = self.api.authorize(call, &wanted).await.map_err(|error| (error, None))?;
        let limited = self.api.charge_batch(&wanted, &rights, call).await;
        let Some(limited) = limited.map_err(|error| (error, None))? else { return Ok(()) };
        let refusal = self.api.auth.refused(rights.user(), call.label(), limited.refusal);
        Err((refusal, Some(limited.until)))
    }

    /// How long the rate of the namespace with this prefix would now delay a batch.
    #[must_use]
    pub fn delay_of_batch(self, prefix: &str) -> Duration {
        let namespace = prefix.strip_suffix('/');
        namespace.map_or(Duration::ZERO, |name| self.api.rates.delay_of_batch(name))
    }

    /// Proposes an admitted batch, and returns the future of its outcome, which need not be polled yet.
    /// Batches enter the log in the order in which these calls return. Nothing is retried.
    ///
    /// The future fails as [`Api::execute`] does, and with `TOPIC_NOT_FOUND`, `OUT_OF_SEQUENCE`,
    /// `UNKNOWN_PRODUCER` or `PRODUCER_FENCED`. Above [`RECORDS_MAX`] records, or the size
    /// of a record or of a batch, it fails with `TOO_LARGE`.
    pub async fn produce(
        self,
        mut request: ProduceRequest,
        call: &Call,
    ) -> Pending<'static, Result<ProduceResponse, Refusal>> {
        if let Some(jump) = self.api.node.clock_jump() {
            request.clock_jump_ms = u64::try_from(jump.as_millis()).unwrap_or(u64::MAX);
        }
        let op = Op::Produce(request);
        let rights = match machine::validate(&op) {
            Ok(()) => self.api.authorize(call, &op).await,
            Err(refused) => Err(refused),
        };
        let api = Arc::clone(self.api);
        let call = call.clone();
        let mut proposal = Box::pin(async move {
            let rights = rights?;
            match api.propose_allowed(Box::new(op), &rights, &call).await? {
                outcome::Result::Produce(response) => Ok(response),
                _ => Err(unexpected_result()),
            }
        });
        // The first poll queues the command.
        match poll_fn(|context| Poll::Ready(proposal.as_mut().poll(context))).await {
            Poll::Ready(result) => Box::pin(core::future::ready(result)),
            Poll::Pending => proposal,
        }
    }

    /// Reads records from this node's state, and waits for some as long as the request allows. The
    /// call's operation must be of [`Kind::Wait`](crate::Kind::Wait).
    ///
    /// A partition's result is `TRIMMED` or `FUTURE_REVISION` if its offset is out of range,
    /// `TOPIC_NOT_FOUND`, `PERMISSION_DENIED`, or `NO_QUORUM` if this node cannot confirm one of these.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `OVERLOADED`, `NO_QUORUM`; `TOO_LARGE` above [`NAMES_MAX`] partitions.
    pub async fn fetch(self, fetch: Fetch, call: Call) -> Result<Each<Fetched>, Refusal> {
        check_count(fetch.partitions.len())?;
        let waits = !fetch.wait.is_zero();
        call.run_waiting(waits, |call| async move { self.wait_for_records(fetch, &call).await })
            .await
    }

    async fn wait_for_records(self, fetch: Fetch, call: &Call) -> Result<Each<Fetched>, Refusal> {
        let now = Instant::now();
        let until = now.checked_add(fetch.wait).unwrap_or(now);
        let fetch = Arc::new(fetch);
        let mut catch_up = None;
        let mut is_due = false;
        let mut outage = core::pin::pin!(self.api.node.outages().wait(Needs::CurrentState));
        loop {
            let (found, FetchStatus { position, is_enough }) =
                self.api.read_each(call, || self.fetch_once(&fetch, call)).await?;
            // A refusal may only show that this node lags, so it catches up once and reads again.
            if found.iter().any(Result::is_err) {
                match catch_up {
                    Some(catch_up) => {
                        return Ok(self.report_denial(replace_unconfirmed(found, &catch_up), call));
                    }
                    None => catch_up = Some(self.try_catch_up(call).await),
                }
                continue;
            }
            if is_enough || is_due || Instant::now() >= until {
                return Ok(found);
            }
            quorate_metrics::note(|trace| trace.waited = true);
            let appended = {
                let streams = found.iter().flatten().map(|found| &*found.partition.stream);
                let mut streams: Vec<&str> = streams.collect();
                streams.sort_unstable();
                streams.dedup();
                self.api.node.feed().appended(&streams, position)
            };
            // No quota counts the records, so they are read again after the wait.
            drop(found);
            tokio::select! {
                biased;
                () = sleep_until(until) => is_due = true,
                () = self.api.drain().cancelled() => is_due = true,
                refused = &mut outage => return Err(refused),
                () = appended => {}
            }
        }
    }

    /// Reads the records from one view.
    async fn fetch_once(
        self,
        fetch: &Arc<Fetch>,
        call: &Call,
    ) -> Result<(Each<Fetched>, FetchStatus), Refusal> {
        let view = self.api.authorized_view(self.api.node.view(), call, &Permission::Credential)?;
        if fetch.partitions.len() <= SHORT_PARTITIONS_MAX {
            let located = locate(&view, fetch);
            let behind = located.iter().flatten().map(|(partition, from)| partition.end - from);
            if behind.sum::<u64>() <= SHORT_EVENTS_MAX {
                return read_records(&view, fetch, located);
            }
        }
        let fetch = Arc::clone(fetch);
        self.api
            .reads
            .run(call.tenant, view, move |view| read_records(view, &fetch, locate(view, &fetch)))
            .await
    }

    /// Checks that the caller may be a member of a group.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` or `PERMISSION_DENIED`; `NO_QUORUM` if this node cannot confirm that.
    pub async fn admit_member(self, group: &str, call: &Call) -> Result<(), Refusal> {
        let wanted = RequiredAccess::new(Access::Write, Kind::Group, Names::exact(group));
        self.api.authorize(call, &wanted).await.map(drop)
    }

    /// Stores a group, and returns its new revision. Without a call, the node stores the group on
    /// its own behalf, as when a member has timed out. Nothing is retried.
    ///
    /// # Errors
    /// As [`Api::execute`]; `WRONG_GENERATION` if the group has another revision; `TOO_LARGE` above
    /// [`GROUP_BYTES_MAX`].
    pub async fn save_group(
        self,
        request: SaveGroupRequest,
        call: Option<&Call>,
    ) -> Result<u64, Refusal> {
        self.api.pace(&[request.group.as_ref().map_or("", |group| &group.name)]).await?;
        let op = Op::SaveKafkaGroup(request);
        let result = match call {
            Some(call) => Some(self.api.propose(op, call).await?),
            None => {
                machine::validate(&op)?;
                self.api.node.propose(op, Some(Instant::now() + RETRY_TIMEOUT)).await?.result
            }
        };
        match result {
            Some(outcome::Result::SaveKafkaGroup(saved)) => Ok(saved.revision),
            Some(outcome::Result::Refusal(refused)) => Err(refused),
            _ => Err(unexpected_result()),
        }
    }

    /// As [`Kafka::group`], for the node itself as the coordinator.
    ///
    /// # Errors
    /// `NO_QUORUM` or `DEADLINE_EXCEEDED`.
    pub async fn load_group(self, name: &str) -> Result<Option<(Group, u64)>, Refusal> {
        self.api.barrier(Some(Instant::now() + RETRY_TIMEOUT)).await?;
        self.api.node.read(None, |view| view.kafka_group(name)).await
    }

    /// The names of at most `limit` groups that have members, for the node itself as the coordinator.
    ///
    /// # Errors
    /// As [`Kafka::load_group`].
    pub async fn occupied_groups(self, limit: usize) -> Result<Vec<String>, Refusal> {
        self.api.barrier(Some(Instant::now() + RETRY_TIMEOUT)).await?;
        let read = move |view: &View| view.occupied_kafka_groups(limit).map_err(to_refusal);
        self.api.scan(Tenant::UNLIMITED, None, read).await
    }

    /// A group with its revision, after everything that was acknowledged before the call.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the caller may neither read nor write it; `UNAUTHENTICATED`, `NO_QUORUM`.
    pub async fn group(self, name: &str, call: &Call) -> Result<Option<(Group, u64)>, Refusal> {
        self.api.barrier(call.deadline).await?;
        let read = |view: &View| {
            self.view_of_group(view.clone(), name, call)?.kafka_group(name).map_err(to_refusal)
        };
        self.api.node.read(call.deadline, read).await
    }

    /// The committed offsets of a group, at most 2 MiB, ordered by topic and partition. The result
    /// omits partitions that the caller may not read. A missing group has none.
    ///
    /// # Errors
    /// As [`Kafka::group`].
    pub async fn committed(self, group: &str, call: &Call) -> Result<Vec<Offset>, Refusal> {
        self.api.barrier(call.deadline).await?;
        let view = || self.view_of_group(self.api.node.view(), group, call);
        let name = group.to_owned();
        let read = move |view: &View| view.committed_offsets(&name).map_err(to_refusal);
        self.api.scan_views(call.tenant, call.deadline, view, read).await
    }

    /// The groups of the caller's namespace that it may read, ordered by name.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `NO_QUORUM`, `OVERLOADED`; `TOO_LARGE` above 10,000 groups.
    pub async fn groups(self, call: &Call) -> Result<Vec<GroupSummary>, Refusal> {
        call.admit_list()?;
        self.api.barrier(call.deadline).await?;
        let prefix = self.namespace(call);
        let read = move |view: &View| view.kafka_groups(&prefix).map_err(to_refusal);
        self.api.scan_as(call, &Permission::Credential, read).await
    }

    fn node_id(self) -> u64 {
        self.api.node.directory().node_id.value()
    }

    fn view_of_group(self, view: View, name: &str, call: &Call) -> Result<View, Refusal> {
        let view = self.api.authorized_view(view, call, &Permission::Credential)?;
        let wanted = |access| RequiredAccess::new(access, Kind::Group, Names::exact(name));
        if view.viewer().is_some_and(|rights| rights.allows(&wanted(Access::Write))) {
            return Ok(view);
        }
        self.api.authorized_view(view, call, &wanted(Access::Read))
    }

    async fn try_catch_up(self, call: &Call) -> Result<(), Refusal> {
        let limit = Instant::now() + CATCH_UP_MAX;
        let deadline = call.deadline.map_or(limit, |deadline| deadline.min(limit));
        if self.api.knows_leader() && self.api.barrier(Some(deadline)).await.is_ok() {
            return Ok(());
        }
        Err(refusal(Reason::NoQuorum, "this node cannot reach the leader: use another node"))
    }

    /// Logs and counts the first denial among the results.
    fn report_denial<T>(self, results: Each<T>, call: &Call) -> Each<T> {
        let mut refusals = results.iter().filter_map(|result| result.as_ref().err());
        if let Some(denial) = refusals.find(|error| error.reason() == Reason::PermissionDenied) {
            self.api.auth.refused(call.user(), call.label(), denial.clone());
        }
        results
    }
}

fn check_count(count: usize) -> Result<(), Refusal> {
    if count <= NAMES_MAX {
        return Ok(());
    }
    let message =
        format!("the request names {count} topics or partitions; at most {NAMES_MAX} fit");
    Err(refusal(Reason::TooLarge, message).with("limit", NAMES_MAX))
}

fn unknown_id() -> Refusal {
    refusal(Reason::TopicNotFound, "no topic has this id: request the metadata again")
        .with("by", "id")
}

fn unexpected_result() -> Refusal {
    refusal(Reason::Internal, "the state machine returned a result of another kind")
}

/// Replaces the refusals of a state that may be out of date.
fn replace_unconfirmed<T>(results: Each<T>, catch_up: &Result<(), Refusal>) -> Each<T> {
    let Err(unconfirmed) = catch_up else { return results };
    results.into_iter().map(|result| result.map_err(|_| unconfirmed.clone())).collect()
}

/// The partitions of a fetch, each with its first offset, which is within its bounds.
fn locate(view: &View, fetch: &Fetch) -> Each<(Partition, u64)> {
    let mut confirmed = None;
    let locate = |from: &FetchFrom| {
        // The topic may have been created again while the fetch waited.
        if let Some(id) = from.topic_id.filter(|id| confirmed != Some(*id)) {
            if !view.has_topic_id(&from.topic, id).map_err(to_refusal)? {
                return Err(unknown_id());
            }
            confirmed = Some(id);
        }
        let partition = view.partition(&from.topic, from.partition).map_err(to_refusal)?;
        let start = partition.start;
        let end = partition.end;
        let reason = match u64::try_from(from.offset) {
            Ok(offset) if (start..=end).contains(&offset) => return Ok((partition, offset)),
            Ok(offset) if offset > end => Reason::FutureRevision,
            _ => Reason::Trimmed,
        };
        let message = format!("offset {} is out of range: read from {start} to {end}", from.offset);
        Err(refusal(reason, message).with("start_offset", start).with("end_offset", end))
    };
    fetch.partitions.iter().map(locate).collect()
}

fn read_records(
    view: &View,
    fetch: &Fetch,
    located: Each<(Partition, u64)>,
) -> Result<(Each<Fetched>, FetchStatus), Refusal> {
    let mut bytes = 0;
    let mut is_full = false;
    let bytes_max = fetch.bytes_max.clamp(1, FETCH_BYTES_MAX);
    let mut read = |partition: Partition, offset: u64, from: &FetchFrom| {
        let mut events = Vec::new();
        if offset < partition.end && bytes < bytes_max {
            let of = Selection { stream: &partition.stream, ..Selection::default() };
            let limit = from.bytes_max.min(bytes_max - bytes);
            let page = view.stored_page(&of, partition.base + offset + 1, RECORDS_MAX, limit);
            let page = page.map_err(to_refusal)?;
            let is_first = bytes == 0;
            bytes += page.events.iter().map(StoredEvent::size).sum::<usize>();
            is_full |= page.more;
            // Clients size their buffers by the limit, so only the first event exceeds it (KIP-74).
            if is_first || bytes <= bytes_max {
                events = page.events;
            }
        }
        let codec = if events.is_empty() {
            0
        } else {
            view.fetch_codec(&from.topic, &partition, offset).map_err(to_refusal)?
        };
        Ok(Fetched { partition, events, codec })
    };
    let found = located.into_iter().zip(&fetch.partitions).map(|(located, from)| {
        let (partition, offset) = located?;
        read(partition, offset, from)
    });
    let found = found.collect();
    let position = view.head().map_err(to_refusal)?.position;
    let is_enough = is_full || bytes >= fetch.bytes_min.min(bytes_max);
    Ok((found, FetchStatus { position, is_enough }))
}
