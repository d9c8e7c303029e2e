//! The client and the faults around the cluster, one millisecond at a time.

use std::collections::BTreeMap;

use super::{
    check::{Order, Read},
    member::{MEMBERS, Member, name, order_in},
    scenario::{self, Fault, Kind, OnTimeout, Stage, Target},
};
use crate::cluster::{Cluster, Packet, SYNC_MS};
use crate::models::{
    parameters::instant,
    service::{IN_MEMORY, STREAM, append, encode, hash, view},
};
use crate::recorder::{Ended, Finding, Recorder, list};
use quorate_raft::{Config, Input, Message, Ticket};
use quorate_timeline::Event;
use quorate_types::{LogTime, NodeId, Rng};

const CLIENT: u64 = MEMBERS + 1;
/// When the client sends its first order. The first election is usually over by then.
const FIRST_ORDER_MS: u64 = 700;
const ATTEMPTS_MAX: u64 = 3;
/// How long the members get to agree after the last order and the last restart.
const SETTLE_MS: u64 = 5_000;

enum Body {
    Input(Input),
    Answer { order: u64, version: u64 },
}

struct Run<'a> {
    model: &'a scenario::Cluster,
    scene: Recorder,
    cluster: Cluster<Member, Body>,
    /// When each member starts, or has last started.
    start_at: BTreeMap<u64, u64>,
    /// The faults that have not struck yet.
    faults: Vec<Fault>,
    orders: Vec<Order>,
    /// The latest leader and its term. The client always knows them.
    leader: (u64, u64),
}

impl scenario::Cluster {
    pub(in crate::models) fn run(&self) -> Vec<Event> {
        let mut run = Run {
            model: self,
            scene: Recorder::default(),
            cluster: Cluster::new(MEMBERS, 0),
            start_at: (1..=MEMBERS).map(|id| (id, 0)).collect(),
            faults: self.faults.clone(),
            orders: Vec::new(),
            leader: (1, 0),
        };
        run.show_client();
        let mut quiet_ms = 0;
        let finding = loop {
            run.tick_members();
            run.deliver();
            run.tick_client();
            let ended = run.orders.iter().filter(|order| order.ended.is_some()).count() as u64;
            let started = run.start_at.values().all(|at| *at <= run.scene.now);
            quiet_ms = if ended == self.orders && started { quiet_ms + 1 } else { 0 };
            if quiet_ms > 100
                && let Some(reads) = run.read()
            {
                break self.check.evaluate(&run.orders, &reads);
            } else if quiet_ms > SETTLE_MS {
                break Finding::Undecided("the members did not all reach the same index".into());
            }
            run.scene.now += 1;
        };
        run.scene.conclude(self.check.rule(), finding)
    }
}

impl Run<'_> {
    fn tick_members(&mut self) {
        let now = self.scene.now;
        let flush_ms = self.model.cache_flush_ms;
        for id in 1..=MEMBERS {
            let starts = self.start_at[&id] == now;
            if starts {
                self.start(id);
            }
            if flush_ms > 0 && now.is_multiple_of(flush_ms) {
                self.cluster.disk(id).flush();
                if now > 0 {
                    self.scene.first("flush", "The disks flush their caches for the first time.");
                }
            }
            let member = self.cluster.members.get(&id);
            if starts || member.is_some_and(|member| member.consensus.is_due(instant(now))) {
                self.step(id, Input::Tick);
            }
        }
    }

    fn start(&mut self, id: u64) {
        let now = self.scene.now;
        let seed = Rng::new(self.model.seed).stream(&format!("{id} {now}")).next_u64();
        let config = Config { seed, ..Config::new(NodeId::new(id)) };
        match self.cluster.start(config, instant(now), |consensus| Member::new(id, consensus)) {
            Ok(_) if now == 0 => {}
            Ok(last) => {
                let last = last.as_ref().map_or_else(|| "nothing".to_owned(), name);
                self.scene.step(format!("n{id} restarts. Its log ends with {last}."));
            }
            Err(why) => self.scene.step(format!("n{id} refuses to start: {why}.")),
        }
    }

    fn post(&mut self, from: u64, to: u64, body: Body) {
        self.cluster.send(self.scene.now, Packet { from, to, body });
    }

    fn deliver(&mut self) {
        for Packet { to, body, .. } in self.cluster.take_arrived(self.scene.now) {
            match body {
                Body::Input(input) => {
                    let orders = match &input {
                        Input::Message { message: Message::AppendRequest(request), .. } => {
                            request.entries.iter().filter_map(order_in).collect()
                        }
                        _ => Vec::new(),
                    };
                    self.step(to, input);
                    orders.into_iter().for_each(|order| self.reach(order, Stage::Replicating));
                }
                Body::Answer { order, version } => self.acknowledge(order, version),
            }
        }
    }

    fn step(&mut self, id: u64, input: Input) {
        let now = self.scene.now;
        let sync_ms = self.cluster.disk(id).sync_ms(now);
        let Some(member) = self.cluster.members.get_mut(&id) else { return };
        let output = match member.step(now, input, sync_ms) {
            Ok(output) => output,
            Err(why) => {
                self.cluster.members.remove(&id);
                self.scene.down(id);
                return self.scene.step(format!("n{id} stops: {why}."));
            }
        };
        let card = member.card(sync_ms);
        if card.leader == id && card.term >= self.leader.1 && (id, card.term) != self.leader {
            self.leader = (id, card.term);
            self.scene.step(format!("n{id} is elected in term {}.", card.term));
        }
        self.scene.node(card);
        output.answers.iter().for_each(|(order, _)| self.reach(*order, Stage::Committed));
        if !self.cluster.members.contains_key(&id) {
            return;
        }
        for (to, message) in output.messages {
            if matches!(message, Message::TimeoutNow(_)) {
                self.scene.step(format!("n{id} asks n{} to take over.", to.value()));
            }
            self.scene.flow(
                id,
                to.value(),
                &quorate_sim::raft_message(&message, |_| String::new()).kind,
            );
            let input = Input::Message { from: NodeId::new(id), message };
            self.post(id, to.value(), Body::Input(input));
        }
        for (order, version) in output.answers {
            self.scene.message(id, CLIENT, "request_answer", &format!("version {version}"));
            self.post(id, CLIENT, Body::Answer { order, version });
        }
    }

    /// Injects the faults that wait for this stage of an order.
    fn reach(&mut self, order: u64, stage: Stage) {
        let due = self.faults.extract_if(.., |fault| (fault.order, fault.when) == (order, stage));
        for Fault { target, kind, for_ms, .. } in due {
            let leader = self.leader.0;
            let until = self.scene.now + for_ms;
            let followers: Vec<u64> = (1..=MEMBERS).filter(|id| *id != leader).collect();
            let (ids, who) = match target {
                Target::Leader => (vec![leader], format!("the leader n{leader}")),
                Target::Follower => (vec![followers[0]], format!("the follower n{}", followers[0])),
                Target::Followers => (followers, "each follower".into()),
                Target::All => ((1..=MEMBERS).collect(), "every member".into()),
            };
            for &id in &ids {
                if let Kind::SyncMs(ms) = kind {
                    self.cluster.disk(id).slow_down(ms, until);
                    continue;
                }
                let writer = self.cluster.members.remove(&id).map(|member| member.consensus);
                let disk = self.cluster.disk(id);
                match kind {
                    Kind::PowerCut => disk.cut_power(writer, None),
                    Kind::TornSector(sector) => disk.cut_power(writer, Some(sector)),
                    Kind::Kill | Kind::SyncMs(_) => {}
                }
                self.start_at.insert(id, until);
                self.scene.down(id);
            }
            let (kind, what) = match kind {
                Kind::Kill => ("kill", "is killed".into()),
                Kind::PowerCut => ("kill", "loses power".into()),
                Kind::TornSector(n) => ("kill", format!("loses power; sector {n} is not written")),
                Kind::SyncMs(ms) => {
                    ("slow_disk", format!("starts to sync in {ms} ms, not {SYNC_MS}"))
                }
            };
            let stage = match stage {
                Stage::Sent => "sent",
                Stage::Replicating => "being written",
                Stage::Committed => "committed",
                Stage::Acknowledged => "acknowledged",
            };
            self.scene.inject(
                kind,
                &ids,
                for_ms,
                &format!("Just as order {order} is {stage}, {who} {what}"),
            );
        }
    }

    fn tick_client(&mut self) {
        let now = self.scene.now;
        let model = self.model;
        let count = self.orders.len() as u64;
        if count < model.orders && now == FIRST_ORDER_MS + count * model.order_every_ms {
            let name = format!("order {}", count + 1);
            let op = self.scene.begin("the client", format!("append {name}"));
            self.orders.push(Order { op, name, since: now, attempts: 0, ended: None });
            self.send(count + 1);
        }
        for number in 1..=count {
            let Order { since, attempts, ended, .. } = self.orders[number as usize - 1];
            if ended.is_some() || now < since + attempts * model.timeout_ms {
                continue;
            }
            let reaction = match model.on_timeout {
                OnTimeout::Retry if attempts < ATTEMPTS_MAX => {
                    self.send(number);
                    if model.request_ids {
                        "sends it again with the same id"
                    } else {
                        "sends it again"
                    }
                }
                OnTimeout::ReportFailure => {
                    self.end(number, Ended::Failed, "not placed");
                    "reports that it was not placed"
                }
                OnTimeout::Retry | OnTimeout::ReportUnknown => {
                    self.end(number, Ended::Unknown, "timed out");
                    "reports that its outcome is unknown"
                }
            };
            self.scene.step(format!("Order {number} times out. The client {reaction}."));
        }
    }

    fn send(&mut self, number: u64) {
        let order = &mut self.orders[number as usize - 1];
        let to = self.leader.0;
        order.attempts += 1;
        let id = self.model.request_ids.then(|| format!("00000000-0000-4000-8000-{number:012}"));
        let op = append(&order.name, self.model.order_bytes, id.unwrap_or_default());
        self.scene.message(CLIENT, to, "request", &order.name);
        let commands = vec![(Ticket(number), encode(to, number, op).into())];
        let time = LogTime::from_millis(self.scene.now);
        self.post(CLIENT, to, Body::Input(Input::Propose { time, expected_term: None, commands }));
        self.reach(number, Stage::Sent);
    }

    fn acknowledge(&mut self, number: u64, version: u64) {
        let Order { since, ended: None, .. } = self.orders[number as usize - 1] else { return };
        let ms = self.scene.now - since;
        self.end(number, Ended::Ok, &format!("version {version}"));
        self.scene.chart("Latency", "ms", &[("order", ms)]);
        if [1, self.model.orders].contains(&number)
            || self.model.faults.iter().any(|fault| fault.order == number)
        {
            self.scene.step(format!(
                "Order {number} is acknowledged as version {version} after {ms} ms."
            ));
        }
        self.reach(number, Stage::Acknowledged);
    }

    fn end(&mut self, number: u64, ended: Ended, answer: &str) {
        let order = &mut self.orders[number as usize - 1];
        order.ended = Some((ended, self.scene.now - order.since));
        self.scene.end(order.op, ended, answer);
        self.show_client();
    }

    fn show_client(&mut self) {
        let [ok, failed, unknown] = [Ended::Ok, Ended::Failed, Ended::Unknown].map(|kind| {
            self.orders.iter().filter(|order| order.ended.is_some_and(|end| end.0 == kind)).count()
        });
        self.scene.card(
            CLIENT,
            "client",
            "client",
            &[("placed", &ok), ("failed", &failed), ("unknown", &unknown)],
        );
    }

    /// Reads the stream on every member, once all have applied the whole log of a leader.
    fn read(&mut self) -> Option<Vec<Read>> {
        let running = (1..=MEMBERS).map(|id| Some((id, self.cluster.members.get(&id)?)));
        let mut running: Vec<_> = running.collect::<Option<_>>()?;
        running.sort_by_key(|(_, process)| !process.consensus.raft.status().leader_ready);
        let leader = running[0].1.consensus.raft.status();
        if !leader.leader_ready
            || running.iter().any(|(_, p)| p.machine.head().index != leader.last)
        {
            return None;
        }
        let mut reads = Vec::new();
        for (id, process) in running {
            let events = view(&process.machine).events(STREAM, 1, 1_000, 4 << 20).expect(IN_MEMORY);
            let names = list(events.iter().map(|event| event.r#type.trim_start_matches("order ")));
            let op = self.scene.done("the reader", &format!("read the orders on n{id}"), &names);
            self.scene.first(
                "read",
                format!("The members have caught up. The leader has these orders: {names}."),
            );
            reads.push(Read { op, events, hash: hash(&process.machine) });
        }
        Some(reads)
    }
}
