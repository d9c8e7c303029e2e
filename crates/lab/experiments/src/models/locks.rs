//! Workers that each take a lock once, and increment a counter while they hold it.

use serde::Deserialize;

use super::{
    parameters::{Span, within},
    service::{Answer, IN_MEMORY, QUORATE, Service, keys, view},
};
use crate::recorder::{Ended, Finding, Recorder, list};
use quorate_proto::{
    command::v1::command::Op,
    kv::v1::{HeldLock, PutRequest},
    lock::v1::{AcquireRequest, AcquireResponse, ReleaseRequest},
};
use quorate_timeline::Event;
use quorate_types::Duration;

/// The name of both the lock and the key.
const COUNTER: &str = "counter";
/// A worker acts once in this many milliseconds.
const TURN_MS: u64 = 20;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Locks {
    #[serde(deserialize_with = "within::<_, 1, 12>")]
    workers: u64,
    /// The time between a worker's read and its write.
    #[serde(deserialize_with = "within::<_, 1, 2_000>")]
    work_ms: u64,
    #[serde(deserialize_with = "within::<_, 1_000, 30_000>")]
    ttl_ms: u64,
    /// When the first worker is paused.
    #[serde(default)]
    pause: Span,
    /// Whether a write carries the token of its lock.
    fencing: bool,
    /// Whether workers wait in the lock's queue. Otherwise they retry when it becomes free.
    queue: bool,
    check: Check,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Check {
    NoLostUpdate,
    OneWakeup,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Starting,
    Asking { call: u64, op: u64 },
    Watching,
    Working { read: u64, until: u64 },
    Releasing,
    Done,
}

struct Worker {
    id: u64,
    name: String,
    phase: Phase,
    grant: AcquireResponse,
}

struct Run<'a> {
    model: &'a Locks,
    scene: Recorder,
    service: Service,
    acquires: u64,
    /// The acknowledged writes, as operation, value and fencing token.
    writes: Vec<(u64, u64, u64)>,
    /// The releases, as operation and the number of workers that stopped waiting.
    releases: Vec<(u64, u64)>,
}

impl Locks {
    pub(super) fn run(&self) -> Vec<Event> {
        let (scene, acquires, writes, releases) = Default::default();
        let mut run =
            Run { model: self, scene, service: Service::new(), acquires, writes, releases };
        let worker = |number| Worker {
            id: QUORATE + number,
            name: format!("worker {number}"),
            phase: Phase::Starting,
            grant: AcquireResponse::default(),
        };
        let mut workers: Vec<Worker> = (1..=self.workers).map(worker).collect();
        run.scene.step("Each worker will take the lock, read the counter, and write it plus one.");
        while workers.iter().any(|worker| worker.phase != Phase::Done) {
            if self.pause.begins(run.scene.now) {
                let text = format!("Worker 1 is paused for {} ms", self.pause.for_ms);
                run.scene.inject("pause", &[workers[0].id], self.pause.for_ms, &text);
            }
            if run.scene.now.is_multiple_of(TURN_MS) {
                run.turn(&mut workers);
            }
            run.scene.now += 1;
        }
        let (rule, finding) = match self.check {
            Check::NoLostUpdate => ("no-lost-update", no_lost_update(&run.writes, run.counter())),
            Check::OneWakeup => ("one-wakeup-per-release", one_wakeup(&run.releases, run.acquires)),
        };
        run.scene.conclude(rule, finding)
    }
}

impl Run<'_> {
    fn counter(&self) -> u64 {
        keys(&self.service.machine).get(COUNTER).and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    fn turn(&mut self, workers: &mut [Worker]) {
        if self.service.expire(self.scene.now).is_some() {
            let ttl = self.model.ttl_ms;
            self.scene.step(format!("The holder has not renewed for {ttl} ms. Its grant expires."));
        }
        let lock = |service: &Service| {
            view(&service.machine).lock(COUNTER).expect(IN_MEMORY).lock.unwrap_or_default()
        };
        let waiting = |service: &Service, workers: &[Worker]| {
            let watching = workers.iter().filter(|worker| worker.phase == Phase::Watching);
            lock(service).waiter_count + watching.count() as u64
        };
        let paused = self.model.pause.covers(self.scene.now);
        // Releases come last, so that all workers react to them in the next turn.
        let releasing = |worker: &Worker| worker.phase == Phase::Releasing;
        let (last, first): (Vec<_>, Vec<_>) =
            (usize::from(paused)..workers.len()).partition(|&at| releasing(&workers[at]));
        first.into_iter().for_each(|at| self.act(&mut workers[at]));
        let before = waiting(&self.service, workers);
        let released = last.first().map(|&at| (at, self.release(&mut workers[at])));
        let lock = lock(&self.service);
        for worker in workers.iter_mut() {
            if worker.phase == Phase::Watching && lock.holder.is_none() {
                self.scene.message(QUORATE, worker.id, "request_answer", "the lock is free");
                worker.phase = Phase::Starting;
            }
            let role = match worker.phase {
                _ if paused && worker.id == QUORATE + 1 => "paused",
                Phase::Starting => "awake",
                Phase::Asking { .. } | Phase::Watching => "waiting",
                Phase::Working { .. } | Phase::Releasing => "working",
                Phase::Done => "done",
            };
            self.scene.card(
                worker.id,
                &worker.name,
                role,
                &[("token", &worker.grant.fencing_token)],
            );
        }
        if let Some((at, op)) = released {
            let woken = before - waiting(&self.service, workers);
            self.releases.push((op, woken));
            if before > 0 && matches!(self.model.check, Check::OneWakeup) {
                self.scene.chart("Woken by a release", "", &[("woken", woken)]);
                let name = &workers[at].name;
                self.scene
                    .step(format!("The release of {name} wakes {woken} of {before} waiting."));
            }
        }
        let holder =
            list(lock.holder.map(|one| format!("{}, token {}", one.owner, one.fencing_token)));
        let counter = self.counter();
        let lines: [(_, &dyn ToString); _] = [
            ("held by", &holder),
            ("queued", &lock.waiter_count),
            ("counter", &counter),
            ("acquire requests", &self.acquires),
        ];
        self.scene.card(QUORATE, "Quorate", "cluster", &lines);
        let lines = [("acknowledged", self.writes.len() as u64), ("in the counter", counter)];
        self.scene.chart("Increments", "", &lines);
    }

    fn ask(&mut self, worker: &Worker, request: &str, command: Op) -> (u64, u64) {
        self.scene.message(worker.id, QUORATE, "request", request);
        (self.service.submit(self.scene.now, command), self.scene.begin(&worker.name, request))
    }

    fn reply(&mut self, worker: &Worker, op: u64, answer: &Answer) {
        let (ended, text) = match answer {
            Answer::Refusal(refusal) => (Ended::Failed, refusal.message.clone()),
            Answer::Acquire(grant) => (Ended::Ok, format!("token {}", grant.fencing_token)),
            _ => (Ended::Ok, "done".into()),
        };
        self.scene.message(QUORATE, worker.id, "request_answer", &text);
        self.scene.end(op, ended, &text);
    }

    fn call(&mut self, worker: &Worker, request: &str, command: Op) -> (u64, Answer) {
        let (call, op) = self.ask(worker, request, command);
        let answer = self.service.answer(call).expect("only an acquire waits");
        self.reply(worker, op, &answer);
        (op, answer)
    }

    fn act(&mut self, worker: &mut Worker) {
        let now = self.scene.now;
        // Renewals run in the background; the worker does not look at their result.
        self.service.renew(now, worker.grant.session_id);
        worker.phase = match worker.phase {
            Phase::Starting => {
                let wait = Duration::from_secs(if self.model.queue { 600 } else { 0 });
                let request = AcquireRequest {
                    name: COUNTER.into(),
                    owner: worker.name.clone(),
                    ttl: Duration::from_millis(self.model.ttl_ms).try_into().ok(),
                    wait: wait.try_into().ok(),
                    ..Default::default()
                };
                self.acquires += 1;
                let (call, op) = self.ask(worker, "acquire", Op::Acquire(request));
                Phase::Asking { call, op }
            }
            Phase::Asking { call, op } => {
                let Some(answer) = self.service.answer(call) else { return };
                self.reply(worker, op, &answer);
                let Answer::Acquire(grant) = answer else {
                    worker.phase = Phase::Watching;
                    return;
                };
                let name = &worker.name;
                let token = grant.fencing_token;
                let read = self.counter();
                self.scene.done(name, "get counter", &read.to_string());
                self.scene
                    .step(format!("The lock goes to {name} with token {token}. It reads {read}."));
                worker.grant = grant;
                Phase::Working { read, until: now + self.model.work_ms }
            }
            Phase::Working { read, until } if now >= until => self.write(worker, read + 1),
            unchanged => unchanged,
        };
    }

    fn write(&mut self, worker: &Worker, value: u64) -> Phase {
        let held = HeldLock { name: COUNTER.into(), fencing_token: worker.grant.fencing_token };
        let put = PutRequest {
            key: COUNTER.into(),
            value: value.to_string().into(),
            require_lock: self.model.fencing.then_some(held),
            ..Default::default()
        };
        let name = &worker.name;
        let before = self.counter();
        let (op, answer) = self.call(worker, &format!("put counter = {value}"), Op::Put(put));
        if let Answer::Refusal(refusal) = answer {
            let why = refusal.message;
            self.scene.step(format!("The write of {name} is refused: {why}. It starts again."));
            return Phase::Starting;
        }
        if matches!(self.model.check, Check::NoLostUpdate) {
            self.scene.step(format!("The counter is {before}, and {name} writes {value}."));
        }
        self.writes.push((op, value, worker.grant.fencing_token));
        Phase::Releasing
    }

    fn release(&mut self, worker: &mut Worker) -> u64 {
        let fencing_token = worker.grant.fencing_token;
        let release = ReleaseRequest { name: COUNTER.into(), fencing_token, ..Default::default() };
        worker.phase = Phase::Done;
        self.call(worker, "release", Op::Release(release)).0
    }
}

fn no_lost_update(writes: &[(u64, u64, u64)], counter: u64) -> Finding {
    let total =
        format!("{} increments were acknowledged, and the counter is {counter}", writes.len());
    match writes.windows(2).find(|pair| pair[1].1 <= pair[0].1) {
        Some(&[(op, _, token), (next, _, newer)]) if token < newer => Finding::Broken(
            vec![op, next],
            format!("came after the next holder had read the counter: {total}"),
        ),
        Some(&[(lost, ..), (op, ..)]) => Finding::Broken(
            vec![op, lost],
            format!("overwrote a value that it had not read: {total}"),
        ),
        _ if counter != writes.len() as u64 => Finding::Undecided(total),
        _ => Finding::Held(total),
    }
}

fn one_wakeup(releases: &[(u64, u64)], acquires: u64) -> Finding {
    let total = format!("{} workers needed {acquires} acquire requests", releases.len());
    match releases.iter().find(|(_, woken)| *woken > 1) {
        Some((op, woken)) => Finding::Broken(vec![*op], format!("woke {woken} workers; {total}")),
        None => Finding::Held(format!("no release woke more than one worker; {total}")),
    }
}
