//! Turns the samples of nodes into events: cards, messages, requests, alarms and charts.
//!
//! Nodes report growing counts, and this module takes the differences. It makes up no figure: what a
//! node does not report is left out. No I/O happens here.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use super::{desired::Process, fault::kind_name, feed::Feed};
use quorate_proto::{
    cluster::v1::{Alarm, Member, MemberState, NodeStatus, ObserveResponse, Role},
    lab::v1::MessageKind,
};
use quorate_runtime::Clock;
use quorate_timeline::{Entry, Message, Node, Note, Op, Sample, What};
use quorate_types::LogTime;

/// A member counts as down after this long without a response, in milliseconds.
const SILENT_MS: f64 = 2_000.0;

/// Smaller differences between a node's clock and that of this process are not shown.
const SKEW_MS_MIN: f64 = 1_000.0;

/// Sampled requests are numbered from here, above the operations of the workload.
const REQUEST_IDS: u64 = 1 << 48;

/// What is known of a cluster.
#[derive(Debug)]
pub(super) struct Picture {
    feed: Arc<Feed>,
    cards: BTreeMap<u64, Card>,
    roster: Vec<Member>,
    /// The node that reported the roster, and its applied index.
    roster_from: (u64, u64),
    requests: u64,
    /// The latencies since the last point of the charts, in microseconds.
    latencies: BTreeMap<u64, u64>,
}

#[derive(Debug, Default)]
struct Card {
    /// The address at which it responds; `None` while it does not.
    address: Option<String>,
    heard_at: f64,
    seen: ObserveResponse,
    skew_ms: f64,
    process: Process,
    is_removed: bool,
    /// Since the last point of the charts: answered and failed requests, and committed entries.
    counts: [u64; 3],
    counted_us: u64,
    load: Option<f64>,
    /// Its last event, with the log.
    shown: Node,
}

impl Picture {
    pub(super) const fn new(feed: Arc<Feed>) -> Self {
        Self {
            feed,
            cards: BTreeMap::new(),
            roster: Vec::new(),
            roster_from: (0, 0),
            requests: REQUEST_IDS,
            latencies: BTreeMap::new(),
        }
    }

    pub(super) fn members(&self) -> BTreeSet<u64> {
        self.cards.iter().filter(|(_, card)| !card.is_removed).map(|(id, _)| *id).collect()
    }

    /// The members that respond.
    pub(super) fn responding(&self) -> impl Iterator<Item = u64> {
        self.cards.iter().filter(|(_, card)| card.responds()).map(|(id, _)| *id)
    }

    /// The members' addresses for clients.
    pub(super) fn addresses(&self) -> Vec<String> {
        self.roster
            .iter()
            .map(|member| member.client_address.clone())
            .filter(|address| !address.is_empty())
            .collect()
    }

    /// Forgets all but the members' addresses, because sampling stops.
    pub(super) fn clear(&mut self) {
        self.cards.clear();
        self.latencies.clear();
        self.roster_from = (0, 0);
    }

    /// A process was killed, paused or set running.
    pub(super) fn set_process(&mut self, id: u64, process: Process) {
        let Some(card) = self.cards.get_mut(&id) else { return };
        if process == Process::Killed {
            card.address = None;
        }
        card.process = process;
        self.show(id);
    }

    /// No node responds at this address.
    pub(super) fn failed(&mut self, address: &str) {
        let mut cards = self.cards.iter_mut();
        if let Some((&id, card)) = cards.find(|(_, card)| card.address.as_deref() == Some(address))
        {
            card.address = None;
            self.show(id);
        }
    }

    /// Takes a sample that was requested at the time `asked`, and returns the node's id. Returns `None`
    /// if the node is already sampled at another address.
    pub(super) fn sampled(
        &mut self,
        address: &str,
        asked: f64,
        seen: &ObserveResponse,
    ) -> Option<u64> {
        let status = seen.status.as_ref()?;
        let id = status.node_id;
        let now = self.feed.now();
        let card = self.cards.entry(id).or_default();
        if card.address.get_or_insert_with(|| address.to_owned()) != address {
            return None;
        }
        card.heard_at = now;
        let wall = Clock::start().wall();
        let clock = status.clock.map_or(wall, LogTime::from_timestamp);
        // A slow response does not show when the clock was read.
        if now - asked < SKEW_MS_MIN / 2.0 {
            card.skew_ms = clock.as_millis() as f64 - wall.as_millis() as f64;
        }
        let before = mem::replace(&mut card.seen, seen.clone());
        let had = before.status.as_ref().map(|status| status.alarms.as_slice()).unwrap_or_default();
        for alarm in status.alarms().filter(|alarm| !had.contains(&i32::from(*alarm))) {
            let text = format!("n{id} raises an alarm: {}", alarm_text(alarm));
            self.feed.emit(What::Note(Note { text, step: false }));
        }
        if before.boot == seen.boot && (1..seen.uptime_us).contains(&before.uptime_us) {
            self.count(id, &before, seen);
        }
        if !seen.members.is_empty()
            && (status.applied_index > self.roster_from.1 || [0, id].contains(&self.roster_from.0))
        {
            self.roster_from = (id, status.applied_index);
            self.set_roster(&seen.members);
        }
        self.show(id);
        Some(id)
    }

    /// Notices silent members, and adds a point to the charts. Called once a second.
    pub(super) fn tick(&mut self) {
        let silent_since = self.feed.now() - SILENT_MS;
        let mut throughput = BTreeMap::<String, f64>::new();
        let mut silent = Vec::new();
        for (id, card) in &mut self.cards {
            if card.heard_at < silent_since {
                card.address = None;
                silent.push(*id);
            }
            let seconds = mem::take(&mut card.counted_us) as f64 / 1e6;
            if seconds > 0.0 {
                let rates =
                    mem::take(&mut card.counts).map(|count| (count as f64 / seconds).round());
                card.load = Some(rates[0] + rates[1]);
                for (line, rate) in ["answered", "failed", "committed"].into_iter().zip(rates) {
                    *throughput.entry(line.to_owned()).or_default() += rate;
                }
            }
        }
        silent.into_iter().for_each(|id| self.show(id));
        let latency = quantiles(&mem::take(&mut self.latencies));
        for (chart, unit, values) in
            [("Throughput", "ops/s", throughput), ("Latency", "ms", latency)]
        {
            if !values.is_empty() {
                self.feed.emit(What::Sample(Sample {
                    chart: chart.into(),
                    unit: unit.into(),
                    values,
                }));
            }
        }
    }

    fn set_roster(&mut self, members: &[Member]) {
        let before = mem::replace(&mut self.roster, members.to_vec());
        for member in members {
            let new = || Card { heard_at: self.feed.now(), ..Card::default() };
            self.cards.entry(member.node_id).or_insert_with(new).is_removed = false;
        }
        for id in before.iter().map(|member| member.node_id) {
            if members.iter().all(|member| member.node_id != id) {
                self.cards.entry(id).and_modify(|card| card.is_removed = true);
                self.show(id);
            }
        }
    }

    /// Reports what a node did between two samples.
    fn count(&mut self, id: u64, before: &ObserveResponse, seen: &ObserveResponse) {
        let card = self.cards.entry(id).or_default();
        card.counted_us += seen.uptime_us - before.uptime_us;
        card.counts[0] += seen.answered.saturating_sub(before.answered);
        card.counts[1] += seen.failed.saturating_sub(before.failed);
        if let (Some(before), Some(status)) = (&before.status, &seen.status)
            && status.role() == Role::Leader
        {
            card.counts[2] += status.commit_index.saturating_sub(before.commit_index);
        }
        for (micros, count) in &seen.latencies {
            let new = count.saturating_sub(before.latencies.get(micros).copied().unwrap_or(0));
            if new > 0 {
                *self.latencies.entry(*micros).or_default() += new;
            }
        }
        let earlier = messages(before);
        for (line @ (from, to, kind, lost), count) in messages(seen) {
            let count = count.saturating_sub(earlier.get(&line).copied().unwrap_or(0));
            if count > 0 && kind != MessageKind::Control {
                let message =
                    Message { from, to, kind: kind_name(kind), count, lost, text: String::new() };
                self.feed.emit(What::Message(message));
            }
        }
        for request in seen.requests.iter().filter(|request| request.ended_us > before.uptime_us) {
            self.requests += 1;
            let outcome = match (request.ok, request.unknown) {
                (true, _) => "ok",
                (_, true) => "unknown",
                _ => "failed",
            };
            self.feed.emit(What::Op(Op {
                id: self.requests,
                client: format!("via n{id}"),
                // An operation ends at the time of its event, so it is late by up to one interval.
                since: (self.feed.now() - request.duration_us as f64 / 1e3).max(0.0),
                outcome: outcome.to_owned(),
                text: request.text.clone(),
            }));
        }
    }

    /// Emits a card if it has changed.
    fn show(&mut self, id: u64) {
        let Some(card) = self.cards.get_mut(&id) else { return };
        let member = self.roster.iter().find(|member| member.node_id == id);
        let mut node = card.node(id, member.map(Member::state).unwrap_or_default());
        if node != card.shown {
            if mem::replace(&mut card.shown, node.clone()).log == node.log {
                node.log = None;
            }
            self.feed.emit(What::Node(node));
        }
    }
}

impl Card {
    fn responds(&self) -> bool {
        self.address.is_some() && self.process == Process::Running && !self.is_removed
    }

    /// A node that does not respond keeps its last known term and log.
    fn node(&self, id: u64, state: MemberState) -> Node {
        let status = self.seen.status.clone().unwrap_or_default();
        let responds = self.responds();
        let role = match status.role() {
            _ if self.is_removed => "removed",
            _ if self.process == Process::Paused => "paused",
            _ if !responds => "down",
            Role::Leader => "leader",
            Role::Candidate => "candidate",
            Role::PreCandidate => "pre-candidate",
            _ if matches!(state, MemberState::Learner | MemberState::CatchingUp) => "learner",
            Role::Follower | Role::Unspecified => "follower",
        };
        let log =
            self.seen.log.iter().map(|entry| Entry(entry.index, entry.term, entry.text.clone()));
        Node {
            id,
            name: String::new(),
            role: role.to_owned(),
            term: status.term,
            leader: if responds { status.leader_id } else { 0 },
            last: status.last_index,
            commit: status.commit_index,
            applied: status.applied_index,
            log: if self.seen.log_omitted { self.shown.log.clone() } else { Some(log.collect()) },
            disk_ms: (responds && self.seen.sync_us > 0).then(|| self.seen.sync_us as f64 / 1e3),
            load: if responds { self.load } else { None },
            details: self.details(&status, state),
        }
    }

    fn details(&self, status: &NodeStatus, state: MemberState) -> BTreeMap<String, String> {
        let mut details = BTreeMap::new();
        let mut line = |label: &str, applies: bool, text: &str| {
            details.extend(applies.then(|| (label.to_owned(), text.to_owned())));
        };
        line("member", state == MemberState::Reserved, "has not joined yet");
        line("member", state == MemberState::CatchingUp, "catches up");
        line("member", state == MemberState::Leaving, "leaves");
        if self.responds() {
            let alarms: Vec<_> = status.alarms().map(alarm_text).collect();
            line("alarm", !alarms.is_empty(), &alarms.join("; "));
            line("state", status.draining, "draining");
            line("state", status.catch_up_needs_bytes > 0, "needs disk space to catch up");
            line(
                "clock",
                self.skew_ms.abs() >= SKEW_MS_MIN,
                &format!("{:+.0} s", self.skew_ms / 1e3),
            );
            line("version", status.version != env!("CARGO_PKG_VERSION"), &status.version);
        }
        details
    }
}

const fn alarm_text(alarm: Alarm) -> &'static str {
    match alarm {
        Alarm::NoSpace => "the disk is nearly full",
        Alarm::NoSpaceForEvents => "the disk is too full for events",
        Alarm::IndexFull => "the index of keys is full",
        Alarm::LogTimeAhead => "log time is ahead of the clocks",
        Alarm::StateDiffers => "the state differs from that of other members",
        Alarm::RowsSaved => "rows that differed from a majority are saved",
        Alarm::SettingsInvalid => "the settings file is invalid",
        Alarm::ClockJump => "the clocks have jumped, and log time does not follow",
        Alarm::CannotStore => "the node cannot store",
        Alarm::DataLost => "no member has a copy of some damaged rows",
        Alarm::Unspecified => "unknown",
    }
}

fn messages(seen: &ObserveResponse) -> BTreeMap<(u64, u64, MessageKind, bool), u64> {
    let mut sums = BTreeMap::new();
    for row in &seen.messages {
        *sums.entry((row.from_id, row.to_id, row.kind(), row.lost)).or_default() += row.count;
    }
    sums
}

/// The quantiles of counted microseconds, in milliseconds.
fn quantiles(counts: &BTreeMap<u64, u64>) -> BTreeMap<String, f64> {
    let total: u64 = counts.values().sum();
    let quantile = |percent: u64| {
        let mut below = 0;
        let (micros, _) = counts.iter().find(|(_, count)| {
            below += **count;
            below * 100 >= total * percent
        })?;
        Some((format!("p{percent}"), *micros as f64 / 1e3))
    };
    [50, 90, 99].into_iter().filter_map(quantile).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_timeline::Event;

    #[tokio::test]
    async fn charts_count_each_request_once_despite_restarts_and_second_addresses() {
        let feed = Feed::new("test");
        let mut picture = Picture::new(Arc::clone(&feed));
        let mut sample = |address, boot, seconds: u64, fast, slow| {
            let seen = ObserveResponse {
                status: Some(NodeStatus { node_id: 1, ..NodeStatus::default() }),
                boot,
                uptime_us: seconds * 1_000_000,
                answered: fast + slow,
                latencies: [(1_000, fast), (80_000, slow)].into(),
                ..ObserveResponse::default()
            };
            picture.sampled(address, 0.0, &seen)
        };
        sample("a:1", 1, 1, 0, 500);
        sample("a:1", 1, 2, 60, 500);
        assert_eq!(sample("alias:1", 1, 3, 900, 900), None);
        sample("a:1", 2, 5, 0, 0);
        sample("a:1", 2, 6, 38, 2);
        picture.tick();
        feed.flush();
        let events: Vec<Event> =
            serde_json::from_str(&feed.subscribe().next().await.unwrap()).unwrap();
        let mut values = BTreeMap::new();
        for event in events {
            if let What::Sample(sample) = event.what {
                values.extend(sample.values);
            }
        }
        assert_eq!(["answered", "p90", "p99"].map(|line| values[line]), [50.0, 1.0, 80.0]);
    }
}
