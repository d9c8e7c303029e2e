//! When windows by local time close, and which rules of a zone a restored query uses.

use super::{Store, push, start};
use crate::{Engine, Limits, Value};

const HOUR: i64 = 3_600_000;
/// Midnight UTC on the days of 2024 on which Berlin changed its clocks, at 01:00 UTC.
const SPRING: i64 = 1_711_843_200_000;
const AUTUMN: i64 = 1_729_987_200_000;

fn windows(size: &str, zone: &str) -> Engine {
    let sql = format!(
        "SELECT window_start, COUNT(*) FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL {size},
         ZONE => '{zone}') GROUP BY window_start, window_end"
    );
    start(&sql, Limits::default())
}

#[test]
fn a_day_of_23_or_25_hours_closes_at_local_midnight() {
    for (day, offset, hours) in [(SPRING, 1, 23), (AUTUMN, 2, 25)] {
        let mut engine = windows("'1' DAY", "Europe/Berlin");
        let midnight = day - offset * HOUR;
        let end = midnight + hours * HOUR;
        for time in (0..hours).map(|hour| midnight + hour * HOUR).chain([end - 2]) {
            assert!(push(&mut engine, 0, time).unwrap().is_empty());
        }
        assert_eq!(push(&mut engine, 0, end - 1).unwrap(), [[day, hours + 2].map(Value::Int)]);
    }
}

#[test]
fn a_window_in_the_repeated_hour_stays_open_for_the_second_pass() {
    let mut engine = windows("'30' MINUTE", "Europe/Berlin");
    for minute in [0, 45, 59, 60, 89] {
        assert!(push(&mut engine, 0, AUTUMN + minute * 60_000).unwrap().is_empty());
    }
    let closed = push(&mut engine, 0, AUTUMN + 90 * 60_000).unwrap();
    assert_eq!(closed, [[AUTUMN + 2 * HOUR, 3].map(Value::Int)]);
    assert_eq!(engine.counts().late, 0);
}

/// The key that a program would have written whose rules for Dubai are those of Tokyo.
fn with_other_rules(key: &mut [u8]) {
    // A key has a marker after each eight bytes of a text.
    if let Some(at) = key.windows(8).position(|bytes| bytes == b"asia/tok") {
        key[at..at + 8].copy_from_slice(b"asia/dub");
        key[at + 9..at + 11].copy_from_slice(b"ai");
    }
}

#[test]
fn a_restored_query_keeps_the_rules_with_which_it_began() {
    // The zone is not part of a label, so that both plans have the same layout.
    let long = "x".repeat(60);
    let sql = |zone: &str| {
        format!(
            "SELECT IF(s = '{long}', NULL, TIMESTAMP '1970-01-01 00:00:00' AT TIME ZONE '{zone}')
             FROM t WHERE k > 0"
        )
    };
    let store = Store::default();
    let mut old = store.open(start(&sql("Asia/Tokyo"), Limits::default()));
    push(&mut old, 2, 0).unwrap();
    assert!(old.state_bytes() > 0 && old.changed_bytes() > 0);
    let mut rows = old.flush();
    rows.iter_mut().for_each(|(key, _)| with_other_rules(key));
    store.0.apply(rows);
    assert_eq!(old.flush().len(), 1, "the rules are written once, and then only the header");

    let new = || start(&sql("Asia/Dubai"), Limits::default());
    assert_eq!(push(&mut new(), 2, 0).unwrap(), [[Value::Int(4 * HOUR)]]);
    for _ in 0..2 {
        let mut restored = store.open(new());
        assert_eq!(push(&mut restored, 2, 0).unwrap(), [[Value::Int(9 * HOUR)]]);
        store.save(&mut restored);
    }
}
