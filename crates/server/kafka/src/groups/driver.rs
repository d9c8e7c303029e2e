//! Runs a task with a coordinator for each group that has members, while this node coordinates.
//!
//! A task loads its group, and then takes one request at a time: it steps, saves, and answers. If a
//! save fails, the task ends, and clients repeat their requests at a new one. All tasks end with the
//! Raft term. One that outlives it saves nothing, and can change nothing that a later one has saved.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
    time::{Instant, MissedTickBehavior, interval, timeout_at},
};

use super::coordinator::{Coordinator, GroupResponse, Input};
use crate::errors::Code;
use quorate_api::{Api, Call, RETRY_TIMEOUT, Refusal};
use quorate_net::{Budget, Permit, Resource};
use quorate_proto::{command::v1::Reason, kafka::v1::Group};
use quorate_runtime::Clock;
use quorate_types::{Duration, lock};

/// The most groups with members.
const GROUPS_MAX: usize = 10_000;
/// The least memory that a group counts with, in bytes.
const GROUP_BYTES_MIN: usize = (64 << 20) / GROUPS_MAX;
/// The most requests that wait for a group's task.
const QUEUED_MAX: usize = 1_024;
/// How often a node without requests checks whether it coordinates.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a group counts as one that ran before a restore, once such a member has shown up.
const SURVIVOR_FOR: Duration = Duration::from_secs(600);

type Reply = oneshot::Sender<Result<GroupResponse, Code>>;
type Message = Box<(Input, Call, Reply)>;

/// The groups that this node coordinates.
pub(crate) struct Groups {
    shared: Arc<GroupsShared>,
    resuming: JoinHandle<()>,
}

struct GroupsShared {
    api: Arc<Api>,
    table: Mutex<Table>,
    /// The memory of all groups, in bytes.
    memory: Arc<Budget>,
}

#[derive(Default)]
struct Table {
    term: Option<u64>,
    /// Whether each stored group with members has a task, so that dead members expire.
    is_complete: bool,
    tasks: BTreeMap<String, Entry>,
    /// The groups of members from before a restore, each with its expiry; at most [`GROUPS_MAX`].
    survivors: BTreeMap<String, Instant>,
}

struct Entry {
    queue: mpsc::Sender<Message>,
    is_rebalancing: Arc<AtomicBool>,
}

impl Groups {
    pub(crate) fn new(api: Arc<Api>) -> Self {
        let shared = Arc::new(GroupsShared {
            memory: Budget::new(Resource::State, api.kafka().group_bytes_max()),
            api,
            table: Mutex::default(),
        });
        Self { resuming: tokio::spawn(resume(Arc::clone(&shared))), shared }
    }

    /// Passes a request of an admitted member to its group, and waits for the response.
    pub(super) async fn send_to_coordinator(
        &self,
        group: &str,
        input: Input,
        call: Call,
    ) -> Result<GroupResponse, Code> {
        let (reply, response) = oneshot::channel();
        {
            let mut table = self.shared.current()?;
            let queue = &table.task(&self.shared, group)?.queue;
            let sent = queue.try_send(Box::new((input, call, reply)));
            sent.map_err(|_| Code::COORDINATOR_NOT_AVAILABLE)?;
        }
        response.await.unwrap_or(Err(Code::NOT_COORDINATOR))
    }

    /// Notes that an unknown member of a group has this generation, which may precede a restore.
    pub(super) async fn note_unknown_member(
        &self,
        group: &str,
        generation: u32,
    ) -> Result<(), Code> {
        let restore = self.shared.api.kafka().restore_epoch().await;
        if generation >= restore.map_err(|refusal| Code::of_coordinator(&refusal))? {
            return Ok(());
        }
        let survivors = &mut self.shared.current()?.survivors;
        if survivors.len() < GROUPS_MAX {
            survivors.insert(group.to_owned(), Instant::now() + SURVIVOR_FOR);
        }
        Ok(())
    }

    /// Whether a member of the group has lately returned from before a restore.
    pub(super) fn is_survivor(&self, group: &str) -> bool {
        lock(&self.shared.table).survivors.contains_key(group)
    }

    /// Whether a group waits for joins, which its stored generation does not show.
    pub(super) fn is_rebalancing(&self, group: &str) -> Result<bool, Code> {
        let table = self.shared.current()?;
        Ok(table.tasks.get(group).is_some_and(|task| task.is_rebalancing.load(Relaxed)))
    }
}

impl Drop for Groups {
    fn drop(&mut self) {
        self.resuming.abort();
        lock(&self.shared.table).tasks.clear();
    }
}

impl GroupsShared {
    /// The table of the current term, if this node coordinates.
    fn current(&self) -> Result<MutexGuard<'_, Table>, Code> {
        let mut table = lock(&self.table);
        let term = self.api.kafka().coordinator_term();
        if table.term != term {
            *table = Table { term, ..Table::default() };
        }
        term.map(|_| table).ok_or(Code::NOT_COORDINATOR)
    }
}

impl Table {
    /// The task of a group, which it starts if necessary.
    fn task(&mut self, shared: &Arc<GroupsShared>, name: &str) -> Result<&Entry, Code> {
        if self.tasks.get(name).is_none_or(|task| task.queue.is_closed()) {
            if self.tasks.len() >= GROUPS_MAX {
                return Err(Code::GROUP_MAX_SIZE_REACHED);
            }
            let (queue, requests) = mpsc::channel(QUEUED_MAX);
            let is_rebalancing = Arc::default();
            let task = GroupTask {
                shared: Arc::clone(shared),
                name: name.to_owned(),
                term: self.term,
                requests,
                waiting: BTreeMap::new(),
                is_rebalancing: Arc::clone(&is_rebalancing),
                memory: None,
            };
            tokio::spawn(task.run());
            self.tasks.insert(name.to_owned(), Entry { queue, is_rebalancing });
        }
        Ok(&self.tasks[name])
    }
}

/// Starts the tasks of the stored groups with members, whenever some may be missing.
async fn resume(shared: Arc<GroupsShared>) {
    let mut checks = interval(CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let now = checks.tick().await;
        lock(&shared.table).survivors.retain(|_, expires| *expires > now);
        // The flag is set before the read, so that a task that fails meanwhile can clear it again.
        let complete =
            |mut table: MutexGuard<'_, Table>| core::mem::replace(&mut table.is_complete, true);
        if shared.current().map_or(true, complete) {
            continue;
        }
        let names = shared.api.kafka().occupied_groups(GROUPS_MAX).await;
        let Ok(mut table) = shared.current() else { continue };
        if !names.is_ok_and(|names| names.iter().all(|name| table.task(&shared, name).is_ok())) {
            table.is_complete = false;
        }
    }
}

struct GroupTask {
    shared: Arc<GroupsShared>,
    name: String,
    term: Option<u64>,
    requests: mpsc::Receiver<Message>,
    /// The requests that the coordinator has not answered yet, by ticket.
    waiting: BTreeMap<u64, Reply>,
    is_rebalancing: Arc<AtomicBool>,
    /// Its part of [`GroupsShared::memory`].
    memory: Option<Permit>,
}

impl GroupTask {
    async fn run(mut self) {
        let ended = self.coordinate().await;
        self.requests.close();
        self.memory = None;
        let mut table = lock(&self.shared.table);
        if table.tasks.get(&self.name).is_some_and(|task| task.queue.is_closed()) {
            table.tasks.remove(&self.name);
        }
        let Err(refusal) = ended else { return };
        table.is_complete = false;
        drop(table);
        // A retry would get these refusals again. After the others, clients look for the
        // coordinator.
        if matches!(
            refusal.reason(),
            Reason::QuotaExceeded | Reason::TooLarge | Reason::InvalidArgument
        ) {
            tracing::warn!(group = self.name, reason = refusal.message, "Kafka group not saved");
            let code = match refusal.reason() {
                Reason::QuotaExceeded => Code::THROTTLING_QUOTA_EXCEEDED,
                Reason::TooLarge => Code::GROUP_MAX_SIZE_REACHED,
                _ => Code::INVALID_REQUEST,
            };
            for reply in self.waiting.into_values() {
                let _disconnected = reply.send(Err(code));
            }
        }
    }

    /// Serves the group until it has no members, or the term ends.
    async fn coordinate(&mut self) -> Result<(), Refusal> {
        let api = Arc::clone(&self.shared.api);
        let clock = Clock::start();
        let (group, revision) = api.kafka().load_group(&self.name).await?.unwrap_or_default();
        let mut group = Group { name: self.name.clone(), ..group };
        // Generations leap with the leader epoch, so none from before a restore is used again.
        if group.members.is_empty() {
            group.generation = group.generation.max(api.kafka().restore_epoch().await?);
        }
        let mut coordinator =
            Coordinator::new(group, revision, clock.now(), quorate_runtime::seed());
        for ticket in 0.. {
            self.account(&mut coordinator);
            // `None` means that the deadline has passed, and `Some(None)` that the queue is closed.
            let next = match coordinator.deadline() {
                // Queued requests come first, so that a slow save expires no session.
                Some(due) => timeout_at(clock.at(due), self.requests.recv()).await.ok(),
                None => Some(self.last_request()),
            };
            let (input, mut call) = match next {
                Some(Some(message)) => {
                    let (input, call, reply) = *message;
                    self.waiting.insert(ticket, reply);
                    (input, Some(call))
                }
                Some(None) => break,
                None => (Input::Tick, None),
            };
            // Other groups may have grown during the wait.
            self.account(&mut coordinator);
            let ready = coordinator.step(clock.now(), ticket, input);
            if let Some(save) = ready.save {
                // The read only makes this node catch up before its term is checked. A node that
                // was frozen would otherwise expire members whose heartbeats went to its successor.
                api.kafka().load_group(&self.name).await?;
                if api.kafka().coordinator_term() != self.term {
                    break;
                }
                if let Some(call) = &mut call {
                    call.set_deadline(Some(Instant::now() + RETRY_TIMEOUT));
                }
                coordinator.saved(api.kafka().save_group(save, call.as_ref()).await?);
            }
            self.is_rebalancing.store(coordinator.is_rebalancing(), Relaxed);
            for (ticket, response) in ready.answers {
                let reply = self.waiting.remove(&ticket).expect("a request is answered once");
                let _disconnected = reply.send(Ok(response));
            }
        }
        Ok(())
    }

    /// A queued request, or else closes the queue. Senders hold the same lock, so none is lost.
    fn last_request(&mut self) -> Option<Message> {
        let _table = lock(&self.shared.table);
        self.requests.try_recv().inspect_err(|_| self.requests.close()).ok()
    }

    fn account(&mut self, coordinator: &mut Coordinator) {
        let GroupsShared { api, memory, .. } = &*self.shared;
        let tenant = api.tenants().of_name(&self.name);
        // With this minimum, a namespace's share of the bytes also bounds its number of groups.
        let bytes = coordinator.bytes().max(GROUP_BYTES_MIN);
        memory.of(None).for_tenant(tenant).hold(&mut self.memory, bytes);
        coordinator.limit_growth(memory.available_to(tenant));
    }
}
