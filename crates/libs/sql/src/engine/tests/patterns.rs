//! The state and the work of MATCH_RECOGNIZE, and the moment at which it emits a match.

use super::{push, start};
use crate::{Engine, Limits, RunError, Value};

const SMALL: Limits = Limits { memory_bytes: 100_000 };

fn recognize(clauses: &str, limits: Limits) -> Engine {
    start(&format!("SELECT * FROM t MATCH_RECOGNIZE ({clauses})"), limits)
}

#[test]
fn a_partition_keeps_nothing_after_its_partial_matches_fail_or_expire() {
    for pattern in ["(A B C) WITHIN INTERVAL '1' MINUTE", "(A B) DEFINE A AS s LIKE '%0'"] {
        let mut engine = recognize(&format!("PARTITION BY k ORDER BY ts PATTERN {pattern}"), SMALL);
        (0..3_000).for_each(|n| drop(push(&mut engine, n, n * 1_000).expect(pattern)));
        engine.advance(4_000_000).unwrap();
        assert_eq!(engine.state_bytes(), 0, "{pattern}");
    }
}

#[test]
fn a_long_run_takes_constant_state_if_matches_cannot_overlap() {
    for pattern in ["A+ B", "(A | A A | C)+ B", "(A+ C?)+ B"] {
        let clauses = format!(
            "ORDER BY ts MEASURES COUNT(*) AS n AFTER MATCH SKIP PAST LAST ROW PATTERN ({pattern})
             DEFINE A AS k < 2500 AND k >= COALESCE(LAST(k, 1), 0), B AS k = 2500"
        );
        let mut engine = recognize(&clauses, SMALL);
        for n in 0..=5_000 {
            push(&mut engine, n, n).expect(pattern);
            assert!(engine.state_bytes() <= 4_000, "{pattern}");
        }
        engine.finish().unwrap();
        assert_eq!(engine.pop().unwrap().row, [Value::Int(5_001)], "{pattern}");
    }
}

#[test]
fn overlapping_matches_take_linear_state_and_stop_at_its_limit() {
    let clauses = "ORDER BY ts MEASURES SUM(k) AS n PATTERN (A+ B) DEFINE B AS k < 0";
    let mut engine = recognize(clauses, Limits::default());
    (0..400).for_each(|n| drop(push(&mut engine, n, n).unwrap()));
    assert!(engine.state_bytes() <= 100_000, "{}", engine.state_bytes());

    let mut engine = recognize(clauses, SMALL);
    let memory = allocation_counter::measure(|| {
        let failure = (0..5_000).find_map(|n| push(&mut engine, n, n).err());
        assert_eq!(failure, Some(RunError::MemoryLimit { limit: 100_000 }));
    });
    assert!(memory.bytes_max < 250_000, "{memory:?}");
}

#[test]
fn branches_that_multiply_stop_at_a_limit() {
    let clauses = "ORDER BY ts MEASURES COUNT(*) AS n PATTERN ((A | B | C | D)+ E)
        DEFINE E AS SUM(POWER(3, A.k)) + SUM(POWER(3, B.k)) + SUM(POWER(3, C.k)) < 0";
    let mut engine = recognize(clauses, Limits { memory_bytes: 1 << 20 });
    let memory = allocation_counter::measure(|| {
        let error = (0..30).find_map(|n| push(&mut engine, n, n).err());
        assert_eq!(error, Some(RunError::MemoryLimit { limit: 1 << 20 }));
    });
    assert!(memory.bytes_max < 3 << 20, "{memory:?}");

    let mut engine = recognize("ORDER BY ts MEASURES 1 AS n PATTERN (A+ B) DEFINE B AS k < 0", {
        Limits { memory_bytes: 8 << 20 }
    });
    (0..2_000).for_each(|n| drop(push(&mut engine, n, 0).unwrap()));
    assert_eq!(push(&mut engine, 0, 1), Err(RunError::WorkLimit { limit: 1 << 20 }));
}

#[test]
fn a_greedy_match_is_emitted_at_its_deadline_without_a_further_event() {
    let mut engine = recognize(
        "ORDER BY ts MEASURES COUNT(*) AS n, MATCH_ROWTIME() AS decided
         AFTER MATCH SKIP PAST LAST ROW PATTERN (A+) WITHIN INTERVAL '1' MINUTE",
        SMALL,
    );
    (0..3).for_each(|n| assert!(push(&mut engine, n, n * 1_000).unwrap().is_empty()));
    engine.advance(59_999).unwrap();
    assert_eq!(engine.pop(), None);
    engine.advance(60_000).unwrap();
    assert_eq!(engine.pop().unwrap().row, [3, 60_000].map(Value::Int));
}

#[test]
fn a_row_below_the_watermark_is_counted_and_not_matched() {
    let mut engine = recognize("ORDER BY ts MEASURES k AS k PATTERN (A)", SMALL);
    let rows = [(0, 10), (2, 9), (4, 10), (6, 11)].map(|(n, at)| push(&mut engine, n, at).unwrap());
    assert_eq!(rows.concat(), [[Value::Int(0)], [Value::Int(2)]]);
    assert_eq!(engine.counts().late, 1);
}
