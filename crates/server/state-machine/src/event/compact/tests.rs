//! Compaction removes exactly the superseded events and the old tombstones, and never too early.

use std::collections::BTreeSet;

use proptest::prelude::*;

use crate::{Limits, Machine, MachineConfig, Selection, core::Table, testing::Harness};
use quorate_proto::{
    AUDIT_STREAM,
    command::v1::{command::Op, outcome::Result as Answer},
    event::v1::{
        AppendRequest, DeleteStreamRequest, DescribeStreamRequest, Event, EventFilter,
        RedactEventRequest, SetPrefixLimitsRequest, SetStreamLimitsRequest, StreamLimits,
        TrimStreamRequest, trim_stream_request::Before,
    },
    group::v1::{self as group, Action, Settlement},
};
use quorate_raft::Payload;
use quorate_types::Rng;

const LAG_MS: u64 = 2_000;
const TOMBSTONE_MS: u64 = 5_000;

fn seconds(seconds: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds, nanos: 0 })
}

fn compacted() -> StreamLimits {
    let (compaction_lag, tombstone_age) = (seconds(2), seconds(3));
    StreamLimits { compact: Some(true), compaction_lag, tombstone_age, ..Default::default() }
}

fn limit(stream: &str, limits: StreamLimits) -> Op {
    let (stream, limits) = (stream.into(), Some(limits));
    Op::SetStreamLimits(SetStreamLimitsRequest { stream, limits, ..Default::default() })
}

fn rule(prefix: &str, limits: StreamLimits) -> Op {
    let (prefix, limits) = (prefix.into(), Some(limits));
    Op::SetPrefixLimits(SetPrefixLimitsRequest { prefix, limits, ..Default::default() })
}

fn event(key: &str) -> Event {
    let (key, data) = (Some(key.to_owned().into()), Some("data".into()));
    Event { r#type: "A".into(), key, data, ..Event::default() }
}

fn append(stream: &str, events: Vec<Event>) -> Op {
    Op::Append(AppendRequest { stream: stream.into(), events, ..Default::default() })
}

#[track_caller]
fn ok(h: &mut Harness, op: Op) -> Answer {
    let response = h.outcome(op).result.expect("an outcome has a result");
    assert!(!matches!(response, Answer::Refusal(_)), "{response:?}");
    response
}

/// Applies the entry of the next timer. Returns whether there was one.
fn tick(h: &mut Harness) -> bool {
    let Some(due) = h.machine.next_timer() else { return false };
    h.now_ms = h.now_ms.max(due.as_millis());
    h.apply_payload(Payload::Noop);
    true
}

fn rest(h: &mut Harness) {
    assert!((0..10_000).any(|_| !tick(h)), "the timers never end");
}

/// The versions of the stream `s` that a read returns, in pages of three.
fn read(h: &Harness, of: Selection<'_>) -> Vec<u64> {
    let (view, mut versions, mut from) = (h.view(), Vec::new(), u64::from(!of.backwards));
    loop {
        let page = view.event_page(&of, from, 3, 1 << 20).expect("it is read");
        versions.extend(
            page.events.iter().filter(|event| event.stream == "s").map(|event| event.version),
        );
        if !page.more || of.backwards && page.through <= 1 {
            return versions;
        }
        from = if of.backwards { page.through - 1 } else { page.through + 1 };
    }
}

fn versions(h: &Harness) -> Vec<u64> {
    read(h, Selection { stream: "s", ..Selection::default() })
}

/// Fetches and acknowledges events of a group; returns their versions in the stream `s`.
fn consume(h: &mut Harness, name: &str, max: u32) -> Option<Vec<u64>> {
    let (group, consumer) = (name.to_owned(), "c".to_owned());
    let fetch = group::FetchRequest { group: group.clone(), consumer, max, ..Default::default() };
    let Answer::Fetch(given) = ok(h, Op::Fetch(fetch)) else { panic!("not fetched") };
    let deliveries = h.view().deliveries(&given).expect("they are read");
    let settlements = Vec::from_iter(given.deliveries.iter().map(|delivery| Settlement {
        position: delivery.position,
        delivery_id: delivery.delivery_id,
        action: Action::Acknowledge.into(),
        ..Settlement::default()
    }));
    if !settlements.is_empty() {
        ok(
            h,
            Op::Settle(group::SettleRequest {
                group: group.clone(),
                settlements,
                ..Default::default()
            }),
        );
    }
    let describe = group::DescribeRequest { group, stale: false };
    let progress = h.view().describe_group(&describe).ok()?.progress?;
    let events = deliveries
        .into_iter()
        .filter_map(|delivery| delivery.event)
        .filter(|event| event.stream == "s");
    let versions = Vec::from_iter(events.map(|event| event.version));
    (progress.lag > 0 || !versions.is_empty()).then_some(versions)
}

/// The events of the stream `s`, each with the time of its append.
#[derive(Default)]
struct Model {
    events: Vec<(Event, u64)>,
    trimmed: u64,
}

impl Model {
    fn event(&self, version: u64) -> &Event {
        &self.events[version as usize - 1].0
    }

    /// The versions that compaction must not have removed at a time.
    fn needed(&self, now: u64) -> Vec<u64> {
        let is_needed = |version: &u64| {
            let (event, time) = &self.events[*version as usize - 1];
            let later = &self.events[*version as usize..];
            let superseded =
                later.iter().any(|(newer, time)| newer.key == event.key && time + LAG_MS <= now);
            let expired = event.data.is_none() && time + TOMBSTONE_MS <= now && !later.is_empty();
            event.key.is_none() || !(superseded || expired)
        };
        (self.trimmed + 1..=self.events.len() as u64).filter(is_needed).collect()
    }

    fn check(&self, h: &Harness) {
        let kept = versions(h);
        let needed = self.needed(h.now_ms);
        assert!(
            needed.iter().all(|version| kept.contains(version)),
            "{kept:?} lacks one of {needed:?}"
        );
        assert!(kept.iter().all(|version| *version > self.trimmed), "{kept:?}");
        // No reader may take an old value for the latest, even if a tombstone came after it.
        for &version in kept.iter().filter(|version| self.event(**version).key.is_some()) {
            let has_key = |other: &u64| self.event(*other).key == self.event(version).key;
            let latest = (version..=self.events.len() as u64).rfind(has_key);
            assert!(
                latest.is_some_and(|version| kept.contains(&version)),
                "{version} came back: {kept:?}"
            );
        }
        let filter = [EventFilter { types: vec!["B".into()], ..Default::default() }];
        for (stream, count) in [("s", 0), ("", 0), ("s", 1), ("", 1)] {
            let filters = &filter[..count];
            let mut expected = kept.clone();
            expected.retain(|version| filters.is_empty() || self.event(*version).r#type == "B");
            assert_eq!(read(h, Selection { stream, filters, backwards: false }), expected);
            expected.reverse();
            assert_eq!(read(h, Selection { stream, filters, backwards: true }), expected);
        }
    }
}

fn random_event(rng: &mut Rng) -> Event {
    let (key, data) = (["", "a", "b", "c"].get(rng.below(5) as usize), rng.below(4) > 0);
    Event {
        r#type: if rng.below(3) == 0 { "B" } else { "A" }.into(),
        key: key.map(|key| (*key).into()),
        data: data.then(|| "data".into()),
        ..Event::default()
    }
}

fn follow_the_model(seed: u64) {
    let (mut rng, mut model) = (Rng::new(seed), Model::default());
    let limits = Limits { keys: [40, 200, 20_000][rng.below(3) as usize], ..Limits::default() };
    let config = MachineConfig { limits, ..MachineConfig::default() };
    let mut h = Harness::with(config.clone());
    ok(&mut h, if rng.below(2) == 0 { limit("s", compacted()) } else { rule("s", compacted()) });
    let mut consumed = [("own", "s"), ("all", "")].map(|(name, stream)| {
        let group =
            Some(group::Group { name: name.into(), stream: stream.into(), ..Default::default() });
        ok(&mut h, Op::CreateGroup(group::CreateRequest { group, ..Default::default() }));
        (name, BTreeSet::new())
    });
    for _ in 0..40 {
        match rng.below(12) {
            0..4 => {
                let events = Vec::from_iter((0..=rng.below(6)).map(|_| random_event(&mut rng)));
                model.events.extend(events.iter().map(|event| (event.clone(), h.now_ms)));
                ok(&mut h, append("s", events));
            }
            4 => drop(ok(&mut h, append("other", vec![event("a")]))),
            5 if !model.events.is_empty() => {
                let before = 1 + rng.below(model.events.len() as u64 + 1);
                model.trimmed = model.trimmed.max(before - 1);
                let (stream, before) = ("s".into(), Some(Before::BeforeVersion(before)));
                ok(
                    &mut h,
                    Op::TrimStream(TrimStreamRequest { stream, before, ..Default::default() }),
                );
            }
            6 => h.machine = Machine::open(h.store.clone(), config.clone()).expect("it opens"),
            7 => {
                let (name, seen) = &mut consumed[rng.below(2) as usize];
                seen.extend(consume(&mut h, name, 2).unwrap_or_default());
            }
            8 => h.now_ms += rng.below(3_000),
            _ => (0..=rng.below(4)).for_each(|_| _ = tick(&mut h)),
        }
        model.check(&h);
    }
    rest(&mut h);
    model.check(&h);
    let kept = versions(&h);
    assert_eq!(kept, model.needed(u64::MAX));
    for (name, mut seen) in consumed {
        let more = Vec::from_iter((0..1_000).map_while(|_| consume(&mut h, name, 100)));
        assert!(more.len() < 1_000, "{name} has a lag");
        seen.extend(more.concat());
        assert!(kept.iter().all(|version| seen.contains(version)), "{name} lacks one of {kept:?}");
    }
    h.apply(Op::DeleteStream(DeleteStreamRequest { stream: "s".into(), ..Default::default() }));
    rest(&mut h);
    let tables = [Table::LatestOfKey, Table::Superseded, Table::Tombstone].map(|table| table as u8);
    assert_eq!(h.state().keys().find(|key| tables.contains(&key[0])), None);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    #[ignore = "slow: .ci/slow runs it"]
    fn a_compacted_stream_keeps_the_latest_event_of_each_key_and_its_young_tombstones(seed: u64) {
        follow_the_model(seed);
    }
}

#[test]
fn compaction_is_refused_with_a_limit_of_count_and_for_the_audit_log() {
    let mut h = Harness::new();
    let count = |count| StreamLimits { max_count: Some(count), ..Default::default() };
    for set in [limit, rule] {
        ok(&mut h, set("s", count(5)));
        assert!(h.refused(set("s", compacted())).message.contains("`max_count`, which would be 5"));
        ok(
            &mut h,
            set("s", StreamLimits { max_count: Some(0), max_age: seconds(9), ..compacted() }),
        );
        let negative = StreamLimits { tombstone_age: seconds(-1), ..Default::default() };
        assert!(h.refused(set("s", negative)).message.contains("`tombstone_age`"));
    }
    assert!(h.refused(limit(AUDIT_STREAM, compacted())).message.contains("$audit"));
    let rules = h.view().prefix_limits(&Default::default()).unwrap().rules;
    assert_eq!(rules[0].limits, Some(StreamLimits { max_age: seconds(9), ..compacted() }));
}

#[test]
fn an_idle_stream_follows_a_new_rule_and_a_redacted_event_is_no_tombstone() {
    let mut h = Harness::new();
    ok(&mut h, append("s", ["a", "b", "a", "c"].map(event).into()));
    let redact = RedactEventRequest { stream: "s".into(), version: 2, ..Default::default() };
    ok(&mut h, Op::RedactEvent(redact));
    ok(&mut h, rule("", compacted()));
    rest(&mut h);
    assert_eq!(versions(&h), [2, 3, 4]);
    ok(&mut h, append("s", vec![event("a")]));
    ok(&mut h, rule("", StreamLimits { compact: Some(false), ..Default::default() }));
    rest(&mut h);
    assert_eq!(versions(&h), [2, 3, 4, 5]);
}

#[test]
fn a_restore_keeps_superseded_events_until_retention_is_released() {
    let mut old = Harness::new();
    ok(&mut old, limit("s", compacted()));
    ok(&mut old, append("s", ["a", "a"].map(event).into()));
    old.restored().check_held(|h| versions(h) == [1, 2]);
}

#[test]
fn a_lag_that_is_raised_during_a_round_holds_for_the_events_that_it_has_marked() {
    let limits = Limits { keys: 40, ..Limits::default() };
    let mut h = Harness::with(MachineConfig { limits, ..MachineConfig::default() });
    ok(&mut h, limit("s", compacted()));
    for _ in 0..6 {
        ok(&mut h, append("s", vec![event("a")]));
    }
    tick(&mut h);
    assert!(h.state().keys().any(|key| key[0] == Table::Superseded as u8));
    ok(&mut h, limit("s", StreamLimits { compaction_lag: seconds(60), ..Default::default() }));
    while versions(&h).len() == 6 {
        assert!(tick(&mut h));
    }
    assert!(h.now_ms >= 61_000);
    rest(&mut h);
    assert_eq!(versions(&h), [6]);
}

#[test]
fn an_entry_reads_a_bounded_part_of_a_large_stream_and_no_stream_starves() {
    let limits = Limits { keys: 400, ..Limits::default() };
    let mut h = Harness::with(MachineConfig { limits, ..MachineConfig::default() });
    ok(&mut h, rule("", compacted()));
    for batch in 0..100 {
        ok(
            &mut h,
            append("large", Vec::from_iter((0..10).map(|n| event(&format!("{batch}/{n}"))))),
        );
    }
    ok(&mut h, append("s", ["a", "a"].map(event).into()));
    let mut entries = 0;
    while versions(&h) != [2] {
        let before = h.store.read().rows;
        assert!(tick(&mut h));
        assert!(h.store.read().rows - before < 60);
        entries += 1;
    }
    assert!(entries < 5 && tick(&mut h), "{entries}");
}

#[test]
fn a_limit_of_bytes_counts_only_what_compaction_has_left() {
    let limits = Limits { keys: 400, ..Limits::default() };
    let mut h = Harness::with(MachineConfig { limits, ..MachineConfig::default() });
    let bytes = |h: &Harness| {
        let request = DescribeStreamRequest { stream: "s".into(), stale: false };
        h.view().describe_stream(&request).unwrap().stream.unwrap().bytes
    };
    ok(&mut h, limit("s", compacted()));
    ok(&mut h, append("s", vec![event("a"), event("b")]));
    ok(&mut h, append("s", vec![event("c"); 100]));
    rest(&mut h);
    // A later event is a little larger, because of its time.
    let max_bytes = Some(bytes(&h) + 16);
    for compact in [Some(false), Some(true)] {
        ok(&mut h, limit("s", StreamLimits { max_bytes, compact, ..Default::default() }));
        rest(&mut h);
        assert_eq!(versions(&h), [1, 2, 102]);
    }
    ok(&mut h, append("s", vec![event("d")]));
    assert_eq!(versions(&h), [2, 102, 103]);

    // One entry cannot remove so many, and the timer continues.
    ok(&mut h, limit("s", StreamLimits { max_bytes: Some(0), ..Default::default() }));
    for key in 0..40 {
        ok(&mut h, append("s", vec![event(&key.to_string())]));
    }
    ok(&mut h, limit("s", StreamLimits { max_bytes: Some(1), ..Default::default() }));
    assert!(versions(&h).len() > 1);
    rest(&mut h);
    assert_eq!(versions(&h), [143], "the newest event stays");
}
