//! Moves calls from the callers through the gateway to the backends, one millisecond at a time.

use std::{collections::VecDeque, sync::Arc};

use super::{
    check::Call,
    scenario::{Balancing, Traffic},
};
use crate::models::parameters::instant;
use crate::recorder::{Ended, Recorder, list};
use quorate_client::balance::{
    Endpoint, LeastRequests, Policy, Random,
    outlier::{self, ConsecutiveFailures, Detector, Tally},
    policy::{self, Candidates, PickInfo},
};
use quorate_resilience::{
    Deadline,
    retry_budget::{self, RetryBudget},
};
use quorate_timeline::Event;
use quorate_types::{Duration, Instant, Rng};

const CALLERS: u64 = 1;
const GATEWAY: u64 = 2;
const SAMPLE_MS: u64 = 200;
/// The duration of a backend's first ejection.
const EJECTION: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
struct Attempt {
    call: usize,
    backend: usize,
    /// When the caller stops waiting.
    timeout: u64,
    /// What the backend knows of that.
    deadline: Instant,
}

struct Backend {
    id: u64,
    name: String,
    endpoint: Endpoint,
    tally: Arc<Tally>,
    queue: VecDeque<Attempt>,
    /// The current work and its end.
    working: Option<(Attempt, u64)>,
    /// The load that the gateway knows.
    reported: u32,
}

impl Backend {
    fn load(&self) -> u32 {
        self.queue.len() as u32 + u32::from(self.working.is_some())
    }
}

/// What happened since the last sample.
#[derive(Default)]
struct Interval {
    calls: u64,
    attempts: u64,
    answers: u64,
    /// How long the callers of the calls that ended have waited.
    waits: Vec<u64>,
}

struct Run<'a> {
    model: &'a Traffic,
    scene: Recorder,
    rng: Rng,
    backends: Vec<Backend>,
    detector: Detector<usize>,
    budget: RetryBudget,
    calls: Vec<Call>,
    /// In the order of their timeouts.
    attempts: VecDeque<Attempt>,
    interval: Interval,
    /// Whether the reader was last shown that most calls fail.
    failing: bool,
}

impl Traffic {
    pub(in crate::models) fn run(&self) -> Vec<Event> {
        let mut run = Run::new(self);
        // Both variants get the same arrivals, whatever else they draw.
        let mut arrivals = Rng::new(self.seed).stream("arrivals");
        let rate = self.calls_per_second;
        let capacity = self.backends * 1_000 / self.work_ms;
        run.scene.step(format!("About {rate} calls arrive a second. The capacity is {capacity}."));
        loop {
            let now = run.scene.now;
            run.slow_down();
            run.report();
            if now < self.duration_ms && arrivals.below(1_000) < rate {
                run.arrive();
            }
            (0..run.backends.len()).for_each(|at| run.work(at));
            run.time_out();
            run.detect();
            if now.is_multiple_of(SAMPLE_MS) && now <= self.duration_ms {
                run.show();
            }
            if now == self.duration_ms {
                run.scene.step(format!("The calls end. Queue lengths: {}.", run.loads()));
            }
            if now >= self.duration_ms && run.attempts.is_empty() {
                let (rule, finding) = self.check.evaluate(&run.calls);
                return run.scene.conclude(rule, finding);
            }
            run.scene.now += 1;
        }
    }
}

impl<'a> Run<'a> {
    fn new(model: &'a Traffic) -> Self {
        let threshold = model.eject_after as u32;
        let failures = ConsecutiveFailures { threshold, ..Default::default() };
        let outliers = outlier::Config {
            interval: Duration::from_millis(100),
            base_ejection_time: EJECTION,
            consecutive_failures: (threshold > 0).then_some(failures),
            ..outlier::Config::off()
        };
        let mut detector = Detector::new(outliers, instant(0)).expect("it is in range");
        let ratio = model.retry_budget_percent as f64 / 100.0;
        let budget = retry_budget::Config { ratio, per_second_min: 0, ..Default::default() };
        let backend = |number| Backend {
            id: GATEWAY + number,
            name: format!("backend {number}"),
            endpoint: Endpoint::new(format!("backend-{number}:80")).expect("it is well formed"),
            tally: detector.insert(number as usize - 1),
            queue: VecDeque::new(),
            working: None,
            reported: 0,
        };
        Self {
            model,
            scene: Recorder::default(),
            rng: Rng::new(model.seed),
            backends: (1..=model.backends).map(backend).collect(),
            detector,
            budget: RetryBudget::new(budget).expect("it is in range"),
            calls: Vec::new(),
            attempts: VecDeque::new(),
            interval: Interval::default(),
            failing: false,
        }
    }

    fn loads(&self) -> String {
        list(self.backends.iter().map(Backend::load))
    }

    fn slow_down(&mut self) {
        let slow = &self.model.slow;
        if slow.during.begins(self.scene.now) {
            let ids: Vec<u64> = slow.backends.iter().map(|number| GATEWAY + number).collect();
            let ms = slow.work_ms;
            let usual = self.model.work_ms;
            let names = list(&slow.backends);
            let text =
                format!("A request takes {ms} ms instead of {usual} on these backends: {names}");
            self.scene.inject("slow", &ids, slow.during.for_ms, &text);
        } else if slow.during.ends(self.scene.now) {
            self.scene.step(format!("The fault is over. Queue lengths: {}.", self.loads()));
        }
    }

    fn report(&mut self) {
        let now = self.scene.now;
        let every = self.model.report_every_ms;
        if now > 0 && now.is_multiple_of(every) {
            self.backends.iter_mut().for_each(|backend| backend.reported = backend.load());
            if now / every <= 4 {
                self.show_backends();
                self.scene
                    .step(format!("The backends report their queue lengths: {}.", self.loads()));
            }
        }
    }

    fn arrive(&mut self) {
        let call = self.calls.len();
        let op = self.scene.begin("the callers", format!("call {}", call + 1));
        self.calls.push(Call { op, since: self.scene.now, ..Call::default() });
        self.interval.calls += 1;
        self.budget.called(instant(self.scene.now));
        self.send(call);
    }

    fn pick(&mut self) -> usize {
        let all = 0..self.backends.len();
        let mut usable: Vec<usize> =
            all.clone().filter(|at| !self.detector.is_ejected(at)).collect();
        if usable.is_empty() {
            usable.extend(all);
        }
        let known = |&at: &usize| match self.model.report_every_ms {
            0 => self.backends[at].load(),
            _ => self.backends[at].reported,
        };
        let asked =
            PickInfo { key: None, random: self.rng.next_u64(), now: instant(self.scene.now) };
        let policy: &dyn Policy = match self.model.policy {
            Balancing::Random => &Random,
            Balancing::LeastRequests => &LeastRequests,
            Balancing::ShortestQueue => {
                let least = usable.iter().map(known).min();
                usable.retain(|at| Some(known(at)) == least);
                &Random
            }
        };
        let all: Vec<_> = usable.iter().map(|&at| self.backends[at].endpoint.clone()).collect();
        let backend = |(endpoint, at)| Arc::new(policy::Backend::unconnected(endpoint, known(at)));
        let ready: Vec<_> = all.iter().cloned().zip(&usable).map(backend).collect();
        usable[policy.picker(&Candidates { ready: &ready, all: &all }).pick(&ready, &asked)]
    }

    fn send(&mut self, call: usize) {
        let now = self.scene.now;
        let backend = self.pick();
        let timeout = now + self.model.timeout_ms;
        let deadline = if self.model.propagate_deadline {
            instant(timeout).before(Deadline::margin(Duration::from_millis(self.model.timeout_ms)))
        } else {
            Instant::FAR
        };
        let attempt = Attempt { call, backend, timeout, deadline };
        self.calls[call].attempts += 1;
        self.interval.attempts += 1;
        self.attempts.push_back(attempt);
        self.backends[backend].queue.push_back(attempt);
        self.scene.flow(CALLERS, GATEWAY, "request");
        self.scene.flow(GATEWAY, self.backends[backend].id, "request");
    }

    fn work(&mut self, at: usize) {
        let now = self.scene.now;
        let backend = &mut self.backends[at];
        let slow = &self.model.slow;
        if let Some((attempt, _)) = backend.working.take_if(|(_, end)| *end <= now)
            && now <= attempt.timeout
        {
            let call = &mut self.calls[attempt.call];
            call.latency = Some(now - call.since);
            backend.tally.record(true);
            self.interval.answers += 1;
            self.interval.waits.extend(call.latency);
            self.scene.end(call.op, Ended::Ok, &backend.name);
            self.scene.flow(backend.id, GATEWAY, "request_answer");
            self.scene.flow(GATEWAY, CALLERS, "request_answer");
        }
        while backend.working.is_none()
            && let Some(attempt) = backend.queue.pop_front()
        {
            if attempt.deadline <= instant(now) {
                self.scene.first("expired", "A backend skips a request whose deadline has passed.");
                continue;
            }
            let is_slow = slow.during.covers(now) && slow.backends.contains(&(at as u64 + 1));
            let ms = if is_slow { slow.work_ms } else { self.model.work_ms };
            if now > attempt.timeout {
                self.calls[attempt.call].wasted_ms += ms;
                self.scene
                    .first("wasted", "A backend begins a request that has already timed out.");
            }
            backend.working = Some((attempt, now + ms));
        }
    }

    fn time_out(&mut self) {
        let now = self.scene.now;
        while let Some(&attempt) = self.attempts.front() {
            let Call { op, since, attempts, latency, .. } = self.calls[attempt.call];
            if latency.is_none() && attempt.timeout > now {
                break;
            }
            self.attempts.pop_front();
            if latency.is_some() {
                continue;
            }
            self.backends[attempt.backend].tally.record(false);
            if attempts <= self.model.retries {
                if self.model.retry_budget_percent == 0 || self.budget.withdraw(instant(now)) {
                    self.scene
                        .first("retry", "An attempt times out, and its caller sends another.");
                    self.send(attempt.call);
                    continue;
                }
                self.scene.first("budget", "The retry budget is spent, so a retry is not sent.");
            }
            self.scene.first("timeout", format!("The first call fails, after {} ms.", now - since));
            self.scene.end(op, Ended::Unknown, "timed out");
            self.interval.waits.push(now - since);
        }
    }

    fn detect(&mut self) {
        let now = instant(self.scene.now);
        let mut events = self.detector.enforce(now, &mut self.rng);
        events.extend(self.detector.tick(now, &mut self.rng));
        for event in events {
            self.scene.step(match event {
                outlier::Event::Ejected { host, until, .. } => {
                    format!("The gateway ejects backend {} for {:?}.", host + 1, until.since(now))
                }
                outlier::Event::Returned { host } => {
                    format!("Backend {} gets calls again.", host + 1)
                }
            });
            self.show_backends();
        }
    }

    fn show_backends(&mut self) {
        let ejected = self.detector.ejected();
        self.scene.card(GATEWAY, "gateway", "balancer", &[("ejected backends", &ejected)]);
        for (at, backend) in self.backends.iter().enumerate() {
            let role = if self.detector.is_ejected(&at) { "ejected" } else { "serving" };
            self.scene.card(backend.id, &backend.name, role, &[("queue", &backend.load())]);
        }
    }

    fn show(&mut self) {
        let Interval { calls, attempts, answers, mut waits } = core::mem::take(&mut self.interval);
        let answered = self.calls.iter().filter(|call| call.latency.is_some()).count();
        let lines: [(_, &dyn ToString); _] =
            [("calls", &self.calls.len()), ("answered", &answered)];
        self.scene.card(CALLERS, "callers", "clients", &lines);
        self.show_backends();
        let rates = [("calls", calls), ("answers", answers), ("attempts", attempts)];
        let rates = rates.map(|(line, count)| (line, count * 1_000 / SAMPLE_MS));
        self.scene.chart(
            "Throughput",
            "ops/s",
            &rates[..if self.model.retries > 0 { 3 } else { 2 }],
        );
        let queues: Vec<_> =
            self.backends.iter().map(|one| (&one.name, one.load().into())).collect();
        self.scene.chart("Queues", "requests", &queues);
        waits.sort_unstable();
        let Some(&slowest) = waits.last() else { return };
        self.scene.chart(
            "Latency",
            "ms",
            &[("median", waits[waits.len() / 2]), ("slowest", slowest)],
        );
        if !self.failing && answers == 0 {
            self.failing = true;
            self.scene.step(format!("No call was answered in the last {SAMPLE_MS} ms."));
        } else if self.failing && answers == waits.len() as u64 {
            self.failing = false;
            self.scene.step(format!("No call has failed in the last {SAMPLE_MS} ms."));
        }
    }
}
