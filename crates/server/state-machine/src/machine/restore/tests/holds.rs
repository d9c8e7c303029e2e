//! What a restore holds back, and where its numbers leap to.

use super::*;
use quorate_proto::{
    cluster::v1::{ReleaseRestoreRequest, RestoreReport},
    command::v1::AdvanceTime,
    event::v1::{
        SetStreamLimitsRequest, StreamLimits, TrimStreamRequest, trim_stream_request::Before,
    },
    kv::v1::SkipRevisionsRequest,
};

/// A command with these fields.
macro_rules! op {
    ($request:ident { $($field:ident: $value:expr),* }) => {
        Op::from($request { $($field: $value.into(),)* ..Default::default() })
    };
}

const DAY_MS: u64 = 86_400_000;

fn span(seconds: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds, nanos: 0 })
}

fn begun_with(from: &Harness, options: RestoreOptions, now_ms: u64) -> Harness {
    let mut h = restored_with(from, options);
    h.now_ms = now_ms;
    h.apply(found(OTHER));
    h
}

/// A cluster of these days, whose last entry is an hour old.
fn recent() -> Harness {
    let mut h = old();
    h.now_ms = TODAY_MS - 3_600_000;
    h.put("a", "3");
    h
}

/// Lets time pass as in an idle cluster. Returns the names of the locks that were granted.
fn idle(h: &mut Harness, millis: u64) -> Vec<String> {
    let (end, mut granted) = (h.now_ms + millis, Vec::new());
    while let Some(due) = h.machine.next_timer().filter(|due| due.as_millis() <= end) {
        h.now_ms = h.now_ms.max(due.as_millis());
        for (_, outcome) in h.apply(Op::AdvanceTime(AdvanceTime {})).outcomes {
            if let Some(outcome::Result::Acquire(grant)) = outcome.result {
                granted.push(grant.name);
            }
        }
    }
    h.now_ms = end;
    granted
}

fn waiting(name: &str, shared: bool) -> Op {
    Op::Acquire(AcquireRequest { name: name.into(), shared, ..Default::default() })
}

fn release(lock_wait: Option<prost_types::Duration>, retention: bool) -> Op {
    Op::ReleaseRestore(ReleaseRestoreRequest { lock_wait, retention, ..Default::default() })
}

fn report(h: &Harness) -> RestoreReport {
    h.view().restore_report(LogTime::from_millis(h.now_ms)).unwrap().expect("it was restored")
}

#[test]
fn no_lock_is_granted_during_the_wait_and_all_waiters_are_afterwards() {
    let mut h = begun_with(&old(), RestoreOptions::default(), TODAY_MS);
    let refused = h.refused(acquire("free", false));
    assert_eq!(
        (refused.reason(), &*refused.metadata["restore_wait_ms"]),
        (Reason::LockHeld, "60000")
    );
    let fencing_token =
        h.refused(acquire("held", false)).metadata["fencing_token"].parse().unwrap();
    let mut names = Vec::from_iter((0..1_200).map(|number| format!("l{number:04}")));
    names.insert(0, "held".into());
    for name in &names {
        assert_eq!(h.apply(waiting(name, false)).outcomes, []);
    }
    for _ in 0..2 {
        assert_eq!(h.apply(waiting("shared", true)).outcomes, []);
        names.push("shared".into());
    }
    let release = ReleaseRequest { name: "held".into(), fencing_token, ..Default::default() };
    assert_eq!(h.apply(Op::Release(release)).outcomes.len(), 1, "only the release is answered");
    assert_eq!(idle(&mut h, 59_999), [""; 0]);
    h.now_ms += 1;
    assert!(h.refused(acquire("l1199", false)).message.contains("earlier waiters"));
    assert_eq!(idle(&mut h, 1_000), names);
    token(&mut h, "free");
    assert_eq!(h.machine.restore_holds().lock_wait(), None);
    h.view().recount().unwrap();
}

#[test]
fn the_wait_follows_the_longest_ttl_and_a_jump_of_the_clocks_does_not_end_it() {
    for (ttl, wait) in [(5, 60), (200, 200), (3_600, 600)] {
        let mut old = old();
        old.apply(op!(AcquireRequest { name: "long", ttl: span(ttl) }));
        let mut h = begun_with(&old, RestoreOptions::default(), TODAY_MS);
        assert_eq!(report(&h).lock_wait_left, span(wait));
        h.now_ms += DAY_MS;
        h.refused(acquire("free", false));
        assert_eq!(report(&h).lock_wait_left, span(wait - 3));
    }
}

#[test]
fn an_operator_changes_the_wait_only_while_it_lasts() {
    let mut h = begun_with(&old(), RestoreOptions::default(), TODAY_MS);
    h.apply(waiting("l", false));
    h.outcome(release(span(100), false));
    assert_eq!(idle(&mut h, 90_000), [""; 0]);
    h.outcome(release(span(0), false));
    assert_eq!(idle(&mut h, 100), ["l"]);
    assert_eq!(h.refused(release(span(5), true)).reason(), Reason::InvalidArgument);
    assert!(h.machine.restore_holds().holds_retention());
}

#[test]
fn a_second_restore_keeps_the_rest_of_a_longer_wait_unless_it_sets_one() {
    let mut h = begun_with(&old(), RestoreOptions::default(), TODAY_MS);
    h.outcome(release(span(900), false));
    idle(&mut h, 100_000);
    let again = |h: &Harness| report(&restored_with(h, RestoreOptions::default())).lock_wait_left;
    assert_eq!((again(&h), report(&restored(&h)).lock_wait_left), (span(800), None));
    idle(&mut h, 790_000);
    assert_eq!(again(&h), span(60));
}

#[test]
fn a_floor_keeps_the_numbers_above_those_of_a_restore_with_a_fast_clock() {
    let numbers = |h: &mut Harness| [h.put("a", "4"), token(h, "free"), opened(h).value()];
    let plain = RestoreOptions { lock_wait: Some(Duration::ZERO), ..Default::default() };
    let earlier = numbers(&mut begun_with(&recent(), plain, TODAY_MS + DAY_MS));
    let revision_min = earlier.into_iter().max().unwrap();
    let mut h = begun_with(&recent(), RestoreOptions { revision_min, ..plain }, TODAY_MS);
    assert!(numbers(&mut h).into_iter().all(|number| number > revision_min));
    let source = |h: &Harness| h.view().restored_from().unwrap();
    assert_ne!(source(&h), source(&restored(&recent())));
}

#[test]
fn nothing_is_deleted_by_age_until_the_release_which_deletes_what_the_report_has_named() {
    let limit = |stream: &str, seconds| {
        let limits = StreamLimits { max_age: span(seconds), ..Default::default() };
        op!(SetStreamLimitsRequest { stream: stream, limits: limits })
    };
    let mut old = old();
    let names = Vec::from_iter((0..100).map(|number| format!("s{number}")));
    for name in &names {
        old.apply(limit(name, 8));
        let events = vec![Event { r#type: "T".into(), ..Event::default() }; 3];
        old.apply(op!(AppendRequest { stream: name.as_str(), events: events }));
    }
    let kept = |h: &Harness| -> u64 {
        names.iter().map(|name| 4 - h.view().stream_bounds(name).unwrap().first).sum()
    };
    assert_eq!(report(&restored(&old)).overdue.unwrap().events, 300);
    let mut h = begun(&old);
    h.apply(limit("s0", 9));
    idle(&mut h, DAY_MS);
    // A backup of this cluster holds them too.
    h = begun_with(&h, RestoreOptions::default(), TODAY_MS + 2 * DAY_MS);
    idle(&mut h, DAY_MS);
    assert_eq!((kept(&h), h.machine.next_timer()), (300, None));
    h.apply(limit("s1", 0));
    h.apply(op!(TrimStreamRequest { stream: "s2", before: Before::BeforeVersion(2) }));
    let overdue = report(&h).overdue.unwrap();
    assert_eq!((kept(&h), overdue.events, overdue.stream_count), (299, 296, 99));
    h.outcome(release(None, true));
    idle(&mut h, 1_000);
    assert_eq!((kept(&h), report(&h).overdue), (3, None));
    assert_eq!(h.machine.restore_holds(), Default::default());
    assert!(!h.store.rows().keys().any(|key| key[0] == Table::HeldTimer as u8));
}

#[test]
fn founders_with_another_wait_for_locks_differ() {
    let source = |options| restored_with(&old(), options).view().restored_from().unwrap();
    let short = RestoreOptions { lock_wait: Some(Duration::from_secs(9)), revision_min: 0 };
    assert_ne!(source(short), source(RestoreOptions::default()));
}

#[test]
fn the_revision_of_keys_stays_below_10_to_the_14_and_never_goes_back() {
    let default = RestoreOptions::default();
    let revision = |h: &Harness| h.machine.head().kv_revision().value();
    let skipped = |revision: u64| {
        let mut h = recent();
        h.outcome(op!(SkipRevisionsRequest { revision: revision }));
        h
    };
    let of_fast_clock = skipped((TODAY_MS - DAY_MS) * 1_000);
    for (backup, is_low) in [
        (recent(), true),
        (skipped(50 << 40), true),
        (skipped(1 << 60), false),
        (of_fast_clock, false),
    ] {
        // The first clock is unusable. A second is enough for 100,000 revisions.
        let clocks = [5, TODAY_MS, TODAY_MS + 1_000, TODAY_MS + 3_650 * DAY_MS];
        let mut last = revision(&backup);
        for now_ms in clocks {
            let next = revision(&begun_with(&backup, default, now_ms));
            assert!(next >= last + 100_000, "{next} after {last}");
            assert_eq!(next < ROUNDED_REVISION, is_low, "{next}");
            last = next;
        }
    }
    let mut h = recent();
    for day in 0..100 {
        let last = revision(&h);
        h = begun_with(&h, default, TODAY_MS + day * DAY_MS);
        h.now_ms += 1;
        assert!((last..ROUNDED_REVISION / 10).contains(&h.put("a", "5")));
    }
    assert_eq!(h.view().ancestors().unwrap().len(), 64);
}
