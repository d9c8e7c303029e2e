//! One round of the workload: its clients, their history, and the operations that the page shows.
//!
//! Four clients share two keys, a lock, a stream and a service. Higher rates add groups of clients
//! with keys of their own, so that the checkers never face many concurrent operations on one name.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};
use tokio_util::sync::CancellationToken;

use super::{
    executor::{Guarded, carry_out},
    feed::{Feed, lock},
};
use quorate_client::Client;
use quorate_sim::{
    checker::{describe_answer, describe_call},
    history::{Answer, Call, History, Line, Outcome, Recorder},
    workload::{self, Expect, Intent},
};
use quorate_timeline::{Op, What};
use quorate_types::Rng;

/// The clients of a group, and the number of its keys.
const CLIENTS: u32 = 4;
const KEYS: u32 = 2;

/// The most operations per second of the first group, all of which are shown, and of other groups.
const SHOWN_RATE_MAX: u32 = 40;
const GROUP_RATE_MAX: u32 = 250;

/// The TTL of the lock, and how long a client waits for the lock.
const TTL_MS: u64 = 3_000;
const WAIT_MS: u64 = 600;

/// The TTL of the instances. It outlasts each fault, because a service whose last instance expires
/// is a problem. The workload deregisters them after their round.
const INSTANCE_TTL_MS: u64 = 3_600_000;

/// A client that is late makes up for at most this much.
const BACKLOG_MAX: Duration = Duration::from_millis(600);

/// How often the final reads are tried while the cluster responds, and the pause before each retry.
const READ_BACKS_MAX: u32 = 100;
const READ_BACK_PAUSE: Duration = Duration::from_millis(500);

/// More than the operations of a round.
const IDS_PER_ROUND: u64 = 1_000_000;

/// The connections of the workload.
#[derive(Debug)]
pub(super) struct Clients {
    pub(super) any: Client,
    /// One for each member, so that reads also reach those that a client would avoid.
    pub(super) nodes: Vec<Client>,
}

/// A round.
#[derive(Debug)]
pub(super) struct Round {
    number: u64,
    prefix: String,
    rate: u32,
    clients: Clients,
    feed: Arc<Feed>,
    guarded: Guarded,
    recorder: Mutex<Recorder>,
    /// The number of the next client in the history.
    next_client: AtomicU64,
    has_answers: AtomicBool,
    /// The operations that the page has.
    shown: Mutex<BTreeSet<u64>>,
    /// Lets the clients end after their current calls.
    pub(super) over: CancellationToken,
}

impl Round {
    pub(super) fn new(
        number: u64,
        prefix: String,
        rate: u32,
        clients: Clients,
        feed: Arc<Feed>,
    ) -> Arc<Self> {
        Arc::new(Self {
            number,
            prefix,
            rate,
            clients,
            feed,
            guarded: Guarded::default(),
            recorder: Mutex::new(Recorder::new("lab")),
            next_client: AtomicU64::new(1),
            has_answers: AtomicBool::new(false),
            shown: Mutex::default(),
            over: CancellationToken::new(),
        })
    }

    /// Runs the clients until the round is over.
    pub(super) async fn run(self: &Arc<Self>) {
        let mut tasks = JoinSet::new();
        for group in 0..self.groups() {
            let rate = match group {
                0 => self.rate.min(SHOWN_RATE_MAX),
                _ => (self.rate - SHOWN_RATE_MAX) / (self.groups() - 1),
            };
            for _ in 0..CLIENTS {
                tasks.spawn(Arc::clone(self).client(
                    self.new_client(),
                    group,
                    Duration::from_secs(1) * CLIENTS / rate,
                ));
            }
        }
        tasks.join_all().await;
    }

    /// Reads everything once more, which reveals lost writes. Calls `waits` whenever that must wait for
    /// the cluster. Returns `false` if reads keep failing although the cluster responds.
    pub(super) async fn read_back(self: &Arc<Self>, mut waits: impl FnMut()) -> bool {
        if !self.has_answers.load(Relaxed) {
            return true;
        }
        let mut calls = vec![
            Call::Describe { lock: self.name("lock") },
            Call::ReadStream { stream: self.name("stream"), from: 1 },
            Call::Resolve { service: self.name("service") },
        ];
        let keys = (0..self.groups() * KEYS).map(|key| self.name(&format!("k{key}")));
        calls.extend(keys.map(|key| Call::Get { key, stale: false }));
        let mut attempts = 0;
        while attempts < READ_BACKS_MAX {
            // Not recorded, so that the history does not grow during an outage.
            if self.clients.any.kv().get(self.name("k0")).await.is_ok() {
                attempts += 1;
                let reads: JoinSet<_> =
                    calls.into_iter().map(|call| Arc::clone(self).read(call)).collect();
                calls = reads.join_all().await.into_iter().flatten().collect();
                if calls.is_empty() {
                    return true;
                }
            }
            waits();
            sleep(READ_BACK_PAUSE).await;
        }
        false
    }

    /// Returns the call if it must be repeated.
    async fn read(self: Arc<Self>, call: Call) -> Option<Call> {
        let outcome = self.call(self.new_client().id(), None, &self.clients.any, &call).await;
        matches!(outcome, Outcome::Refused { reason, .. } if !reason.ends_with("NOT_FOUND"))
            .then_some(call)
    }

    pub(super) fn take_history(&self) -> History {
        std::mem::replace(&mut *lock(&self.recorder), Recorder::new("lab")).into_history()
    }

    /// Makes sure that the page has an operation of the history, and returns its id there.
    pub(super) fn point_at(&self, history: &History, op: u64) -> u64 {
        let mut lines = history.lines.iter().filter(
            |line| matches!(line, Line::Call { id, .. } | Line::Return { id, .. } if *id == op),
        );
        let is_shown = lock(&self.shown).contains(&op);
        if !is_shown
            && let Some(Line::Call { time, call, .. }) = lines.next()
            && let Some(Line::Return { outcome, .. }) = lines.next()
        {
            self.show(op, "checker".to_owned(), *time, call, Some(outcome));
        }
        self.number * IDS_PER_ROUND + op
    }

    const fn groups(&self) -> u32 {
        1 + self.rate.saturating_sub(SHOWN_RATE_MAX).div_ceil(GROUP_RATE_MAX)
    }

    fn name(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    fn new_client(&self) -> workload::Client {
        workload::Client::new(self.next_client.fetch_add(1, Relaxed))
    }

    async fn client(self: Arc<Self>, mut known: workload::Client, group: u32, period: Duration) {
        let mut rng = Rng::new(quorate_runtime::seed());
        let lane = (group == 0).then(|| known.id());
        let mut due = Instant::now() + rng.between(Duration::ZERO, period);
        // What the client does while it believes that it holds the lock, last step first.
        let mut steps = Vec::new();
        while self.over.run_until_cancelled(sleep_until(due)).await.is_some() {
            due += period + due.elapsed().saturating_sub(BACKLOG_MAX);
            let intent = steps.pop().unwrap_or_else(|| self.draw(group, &mut rng));
            let Some(call) = known.call(&intent) else { continue };
            let Clients { any, nodes } = &self.clients;
            let node = nodes.get(rng.below(nodes.len() as u64 + 1) as usize);
            let node = if group == 0 && matches!(call, Call::Get { .. }) { node } else { None };
            let outcome = self.call(known.id(), lane, node.unwrap_or(any), &call).await;
            known.learn(&call, &outcome);
            match outcome {
                Outcome::Ok(Answer::Acquired { .. }) => {
                    let lock = self.name("lock");
                    steps = vec![
                        Intent::Release { lock: lock.clone() },
                        Intent::PutLocked { key: self.name("k0"), lock },
                    ];
                }
                // Its call may still take effect, so the history needs a new client.
                Outcome::Unknown { .. } => known = self.new_client(),
                _ => {}
            }
        }
    }

    fn draw(&self, group: u32, rng: &mut Rng) -> Intent {
        let key = self.name(&format!("k{}", u64::from(group * KEYS) + rng.below(KEYS.into())));
        match rng.below(if group == 0 { 20 } else { 10 }) {
            0..4 => Intent::Get { key, stale: false },
            4..8 => Intent::Put { key },
            8..10 => Intent::Cas { key },
            10..13 => Intent::Acquire {
                lock: self.name("lock"),
                ttl_ms: TTL_MS,
                wait_ms: WAIT_MS,
                in_session: false,
            },
            13..16 => {
                Intent::Append { stream: self.name("stream"), count: 1, expect: Expect::Anything }
            }
            16 => Intent::ReadStream { stream: self.name("stream") },
            17..19 => Intent::Register { service: self.name("service"), ttl_ms: INSTANCE_TTL_MS },
            _ => Intent::Resolve { service: self.name("service") },
        }
    }

    /// Executes and records a call, and shows it if it has a lane.
    async fn call(&self, client: u64, lane: Option<u64>, via: &Client, call: &Call) -> Outcome {
        let (id, since) =
            self.record(|recorder, time| (recorder.call(time, client, None, call.clone()), time));
        let show = |outcome| {
            if let Some(lane) = lane {
                self.show(id, format!("c{lane}"), since, call, outcome);
            }
        };
        show(None);
        let outcome = carry_out(via, via, &self.guarded, call).await;
        self.record(|recorder, time| recorder.returned(time, id, outcome.clone()));
        self.has_answers.fetch_or(matches!(outcome, Outcome::Ok(_)), Relaxed);
        show(Some(&outcome));
        outcome
    }

    /// The time is read under the lock, so that lines are in the order of their times.
    fn record<T>(&self, write: impl FnOnce(&mut Recorder, u64) -> T) -> T {
        let mut recorder = lock(&self.recorder);
        write(&mut recorder, (self.feed.now() * 1e6).round() as u64)
    }

    fn show(&self, id: u64, client: String, since_ns: u64, call: &Call, outcome: Option<&Outcome>) {
        lock(&self.shown).insert(id);
        let call = describe_call(call);
        let (outcome, text) = match outcome {
            None => ("open", call),
            Some(Outcome::Ok(answer)) => ("ok", format!("{call}: {}", describe_answer(answer))),
            Some(Outcome::Refused { reason, .. }) => ("failed", format!("{call}: {reason}")),
            Some(Outcome::Unknown { reason }) => ("unknown", format!("{call}: {reason}")),
        };
        self.feed.emit(What::Op(Op {
            id: self.number * IDS_PER_ROUND + id,
            client,
            since: since_ns as f64 / 1e6,
            outcome: outcome.to_owned(),
            text,
        }));
    }
}
