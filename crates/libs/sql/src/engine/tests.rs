//! What other engines cannot confirm: limits, the size of the state, log time, and the state of 0.2.
//! `tests/engines/` compares the results themselves.

mod formats;
mod patterns;
mod sliding;
mod steps;
mod zones;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::{Backend, Catalog, Engine, Event, Limits, MemoryBackend, Pace, RunError, Value};

const MINUTES: &str = "TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' MINUTE))";

/// Queries whose state the watermark bounds; `@` stands for `MINUTES`.
const BOUNDED: [&str; 8] = [
    "SELECT k, COUNT(DISTINCT s) FROM @ GROUP BY k, window_start, window_end",
    "SELECT COUNT(DISTINCT s) FROM TABLE(HOP(TABLE t, DESCRIPTOR(ts), INTERVAL '20' SECOND, INTERVAL '1' MINUTE))
     GROUP BY window_start, window_end",
    "SELECT k, MAX(s) FROM TABLE(CUMULATE(TABLE t, DESCRIPTOR(ts), INTERVAL '20' SECOND, INTERVAL '1' MINUTE))
     GROUP BY k, window_start, window_end",
    "SELECT k, SUM(k * 1.5) FROM TABLE(SESSION(TABLE t PARTITION BY k, DESCRIPTOR(ts), INTERVAL '1' MINUTE))
     GROUP BY k, window_start, window_end",
    "SELECT s FROM @ QUALIFY ROW_NUMBER() OVER (PARTITION BY window_start, window_end, k ORDER BY s) <= 2",
    "SELECT a.s, b.s FROM t a FULL JOIN t b ON a.k = b.k AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '1' MINUTE",
    "SELECT a.s FROM @ a JOIN @ b ON a.k = b.k AND a.window_start = b.window_start AND a.window_end = b.window_end",
    "SELECT MIN(s) OVER (PARTITION BY k ORDER BY ts RANGE BETWEEN INTERVAL '1' MINUTE PRECEDING AND CURRENT ROW) FROM t",
];

/// More of them, without a checkpoint of 0.2.
const LATER_BOUNDED: [&str; 4] = [
    "SELECT LISTAGG(s), MEDIAN(k), STDDEV(k) FROM @ GROUP BY window_start, window_end, ROLLUP (k)",
    "SELECT s, NTILE(2) OVER (PARTITION BY window_start, window_end ORDER BY s) FROM @",
    "SELECT s FROM @ a WHERE s NOT IN (SELECT s || 'x' FROM @ b
     WHERE a.k = b.k AND a.window_start = b.window_start AND a.window_end = b.window_end)",
    "SELECT s FROM t a WHERE NOT EXISTS (SELECT * FROM t b
     WHERE a.k = b.k AND b.ts > a.ts AND b.ts < a.ts + INTERVAL '1' MINUTE)",
];

const LATER_GROWING: [&str; 7] = [
    "SELECT s FROM t a WHERE EXISTS (SELECT * FROM t b WHERE b.s = a.s || 'x')",
    "SELECT s FROM t EXCEPT SELECT s FROM t WHERE k < 5",
    "SELECT ARRAY_AGG(s), COLLECT(s) FROM t GROUP BY k",
    "SELECT LAST_VALUE(s ORDER BY k) FROM t",
    "SELECT CUME_DIST() OVER (PARTITION BY k ORDER BY s) FROM t",
    "SELECT k, NOW() FROM t GROUP BY k HAVING COUNT(*) > 0",
    "SELECT a.s, b.s FROM t a JOIN (SELECT DISTINCT s FROM t) FOR SYSTEM_TIME AS OF PROCTIME() b USING (s)",
];

/// Queries whose state grows with each key.
const GROWING: [&str; 4] = [
    "SELECT k, COUNT(*) FROM t GROUP BY k ORDER BY 2 LIMIT 3",
    "SELECT a.s, b.s FROM t a LEFT JOIN t b ON a.k = b.k",
    "SELECT a.s, b.s FROM t a JOIN t FOR SYSTEM_TIME AS OF a.ts AS b ON a.k = b.k",
    "SELECT LAG(s) OVER (PARTITION BY k ORDER BY ts) FROM t",
];

/// The stored state of a query.
#[derive(Default)]
pub(crate) struct Store(Arc<MemoryBackend>);

impl Store {
    /// Lets a new engine continue from the state, with nearly none of it in memory.
    pub(crate) fn open(&self, mut engine: Engine) -> Engine {
        engine.attach(&(self.0.clone() as Arc<dyn Backend>)).expect("the state is its own");
        engine.evict(0);
        engine
    }

    pub(crate) fn save(&self, engine: &mut Engine) {
        self.0.apply(engine.flush());
    }
}

fn catalog() -> Catalog {
    let mut catalog = Catalog::default();
    let source =
        "CREATE SOURCE t (k BIGINT, s STRING, ts TIMESTAMP(3), PRIMARY KEY (k) NOT ENFORCED,
        WATERMARK FOR ts AS ts) FROM STREAM 't' WITH ('idle-timeout' = '5 s')";
    catalog.define(source).unwrap();
    catalog.define(&source.replace(" t ", " silent ").replace("'t'", "'silent'")).unwrap();
    catalog
        .define(&source.replace(" t ", " lenient ").replace("idle-timeout", "allowed-lateness"))
        .unwrap();
    catalog
}

fn start(sql: &str, limits: Limits) -> Engine {
    let sql = format!("{} EMIT CHANGES", sql.replace('@', MINUTES));
    Engine::new(&catalog().query(&sql).unwrap(), limits)
}

/// Pushes an event that is recorded at its own time. Each key has two events.
fn push(engine: &mut Engine, number: i64, time: i64) -> Result<Vec<Vec<Value>>, RunError> {
    let data = format!(r#"{{"k":{},"s":"{number:030}","ts":{time}}}"#, number / 2);
    engine.push(&Event {
        stream: "t",
        record_time: time,
        data: data.as_bytes(),
        ..Event::default()
    })?;
    Ok(std::iter::from_fn(|| engine.pop()).map(|change| change.row).collect())
}

#[test]
fn the_watermark_releases_all_state_of_keys_that_never_return() {
    for sql in BOUNDED.into_iter().chain(LATER_BOUNDED) {
        let mut engine = start(sql, Limits::default());
        for n in 0..3_000 {
            push(&mut engine, n, n * 1_000).expect(sql);
            assert!(engine.state_bytes() <= 100_000, "{sql}");
        }
        engine.advance(4_000_000).unwrap();
        assert_eq!(engine.state_bytes(), 0, "{sql}");
    }
}

#[test]
fn a_query_without_a_backend_stops_at_its_limit_with_about_that_much_memory_allocated() {
    let limit = 500_000;
    for sql in [&BOUNDED[..], &LATER_BOUNDED, &GROWING, &LATER_GROWING].concat() {
        let mut engine = start(sql, Limits { memory_bytes: limit });
        let memory = allocation_counter::measure(|| {
            let error = (0..50_000).find_map(|n| push(&mut engine, n, n).err());
            assert_eq!(error, Some(RunError::MemoryLimit { limit }), "{sql}");
        });
        assert!((250_000..550_000).contains(&memory.bytes_max), "{memory:?}: {sql}");
    }
}

#[test]
fn a_state_many_times_its_cache_gives_the_same_changes_and_all_its_rows_are_counted() {
    let cache = 10_000;
    for sql in [&BOUNDED[..], &LATER_BOUNDED, &GROWING, &LATER_GROWING].concat() {
        let store = Store::default();
        let mut plain = start(sql, Limits::default());
        let mut cached = store.open(start(sql, Limits::default()));
        // The keys return after they were evicted.
        for n in 0..300 {
            let (number, time) = (n * 37 % 240, n * 500);
            assert_eq!(push(&mut cached, number, time), push(&mut plain, number, time), "{sql}");
            if n % 7 == 0 {
                store.save(&mut cached);
                cached.evict(cache);
                assert!(cached.state_bytes() <= cache, "{}: {sql}", cached.state_bytes());
            }
        }
        store.save(&mut cached);
        let uncounted = store.0.bytes() as u64 - cached.stored_bytes().unwrap();
        assert!(uncounted < 300, "only the header is left out, not {uncounted} bytes: {sql}");
    }
}

#[test]
fn one_key_has_more_partners_than_the_memory_holds() {
    let sql = "SELECT COUNT(*) FROM t JOIN silent ON t.k < 1000000 AND silent.k * 0 = t.k * 0";
    let store = Store::default();
    let mut engine = store.open(start(sql, Limits { memory_bytes: 400_000 }));
    for n in 0..20_000 {
        push(&mut engine, 2 * n, 0).unwrap();
        if n % 500 == 0 {
            store.save(&mut engine);
            engine.evict(50_000);
        }
    }
    let partner = Event { stream: "silent", data: br#"{"k":1,"ts":0}"#, ..Event::default() };
    engine.push(&partner).unwrap();
    let last = std::iter::from_fn(|| engine.pop()).last().unwrap();
    assert_eq!(last.row, [Value::Int(20_000)]);
}

#[test]
fn a_limit_on_a_rank_bounds_the_state() {
    let sql = "SELECT s FROM t QUALIFY DENSE_RANK() OVER (ORDER BY k DESC) <= 2";
    let mut engine = start(sql, Limits::default());
    for n in 0..1_000 {
        push(&mut engine, n, n).unwrap();
        assert!(engine.state_bytes() <= 2_000);
    }
}

#[test]
fn the_work_on_all_values_of_a_group_or_partition_is_counted() {
    for sql in [
        "SELECT MEDIAN(k) FROM t",
        "SELECT CARDINALITY(ARRAY_AGG(DISTINCT k < 0)) FROM t",
        "SELECT NTILE(1) OVER (ORDER BY k) FROM t",
        "SELECT k FROM t a WHERE EXISTS (SELECT * FROM t b WHERE b.k + a.k < 0)",
    ] {
        let steps = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&steps);
        let pace = Pace::new(move |usage| counted.fetch_add(usage.steps, Relaxed) < u64::MAX);
        let mut engine = start(sql, Limits::default()).paced(pace);
        (0..400).for_each(|n| drop(push(&mut engine, n, n).unwrap()));
        assert!(steps.load(Relaxed) > 400 * 400 / 4, "{steps:?}: {sql}");
    }
}

#[test]
fn one_event_cannot_take_unlimited_work_or_memory() {
    let limits = Limits { memory_bytes: 1 << 20 };
    let many = "TABLE(HOP(TABLE t, DESCRIPTOR(ts), INTERVAL '1' SECOND, INTERVAL '25' MINUTE))";
    let pairs = format!("SELECT a.window_end, b.window_end FROM {many} a, {many} b");
    let error = push(&mut start(&pairs, limits), 0, 0);
    assert_eq!(error, Err(RunError::MemoryLimit { limit: 1 << 20 }));
    let none = format!("{pairs} WHERE YEAR(a.window_end) < YEAR(b.window_end)");
    let error = push(&mut start(&none, Limits { memory_bytes: 8 << 20 }), 0, 10_000_000);
    assert_eq!(error, Err(RunError::WorkLimit { limit: 1 << 20 }));
}

#[test]
fn every_kind_of_long_work_is_reported_and_stops_on_request() {
    let hop = |table: &str| {
        format!("HOP(TABLE {table}, DESCRIPTOR(ts), INTERVAL '0.001' SECOND, INTERVAL '2' SECOND)")
    };
    let (strict, lenient) = (hop("t"), hop("lenient"));
    let inner = format!("(SELECT window_time AS ts FROM {strict})");
    let calls = "REPEAT(s, 30000), ".repeat(300);
    for sql in [
        format!("SELECT ts FROM {} WHERE YEAR(window_end) < 0", hop(&inner)),
        format!(
            "SELECT 1 FROM {strict} a, {strict} b WHERE YEAR(a.window_end) < YEAR(b.window_end)"
        ),
        format!(
            "SELECT COUNT(DISTINCT REPEAT(s, 9000)) FROM {lenient} GROUP BY window_start, window_end"
        ),
        format!("SELECT GREATEST({calls}'') FROM t"),
        "SELECT c FROM computed".to_owned(),
    ] {
        let mut catalog = catalog();
        let source = format!(
            "CREATE SOURCE computed (s STRING, c AS GREATEST({calls}'')) FROM STREAM 't'
             WITH ('on-error' = 'skip')"
        );
        catalog.define(&source).unwrap();
        let (steps, largest) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let (sum, most) = (Arc::clone(&steps), Arc::clone(&largest));
        let pace = Pace::new(move |usage| {
            most.fetch_max(usage.steps, Relaxed);
            sum.fetch_add(usage.steps, Relaxed) < 200_000
        });
        let query = catalog.query(&format!("{sql} EMIT CHANGES")).unwrap();
        let mut engine = Engine::new(&query, Limits::default()).paced(pace);
        let error =
            [4_000, 500, 1_500].into_iter().find_map(|time| push(&mut engine, 0, time).err());
        assert_eq!(error, Some(RunError::Interrupted), "{sql:.60}");
        assert!(largest.load(Relaxed) < 50_000, "{largest:?} {sql:.60}");
    }
}

#[test]
fn a_column_that_keys_repeat_cannot_multiply_the_memory_of_an_event() {
    let each = |text: &str, between| {
        (0..200).map(|n| text.replace('#', &n.to_string())).collect::<Vec<_>>().join(between)
    };
    let (list, distinct) = (each("s", ","), "COUNT(DISTINCT s) FILTER (WHERE k <> # + 9)");
    for sql in [
        format!("SELECT s FROM big ORDER BY {list}"),
        format!("SELECT s FROM big QUALIFY ROW_NUMBER() OVER (PARTITION BY {list} ORDER BY k) = 1"),
        format!("SELECT LAG(k) OVER (PARTITION BY {list} ORDER BY ts) FROM big"),
        format!(
            "SELECT s FROM SESSION(TABLE big PARTITION BY ({list}), DESCRIPTOR(ts), INTERVAL '1' DAY)"
        ),
        format!(
            "SELECT 1 FROM big a JOIN big b ON ({})",
            each("a.s = b.s", " AND ").split_at(14 * 90 - 5).0
        ),
        format!("SELECT {} FROM big", each(distinct, ",")),
        format!("SELECT {} FROM big", each(&format!("{distinct} OVER (ORDER BY ts)"), ",")),
    ] {
        let sql = format!("WITH big AS (SELECT k, REPEAT(s, 30000) s, ts FROM t) {sql}");
        let limits = Limits { memory_bytes: 8 << 20 };
        let mut engine = Engine::new(&catalog().query(&sql).unwrap(), limits);
        let memory = allocation_counter::measure(|| {
            assert!(push(&mut engine, 0, 0).and_then(|_| engine.finish()).is_err(), "{sql:.99}");
        });
        assert!(memory.bytes_max < 16 << 20, "{memory:?}: {sql:.99}");
    }
}

#[test]
fn the_pace_learns_of_the_memory_that_one_event_allocates() {
    let each = |text: &str| {
        (0..200).map(|n| text.replace('#', &n.to_string())).collect::<Vec<_>>().join(",")
    };
    for sql in [
        format!("SELECT {} FROM big", each("s || '#'")),
        format!("SELECT {} FROM big", each("MAX(s || '#')")),
        format!(
            "SELECT * FROM big MATCH_RECOGNIZE (ORDER BY ts MEASURES {} PATTERN (A B) DEFINE A AS TRUE)",
            each("LAST(A.s || '#') AS c#")
        ),
    ] {
        let sql = format!("WITH big AS (SELECT k, REPEAT(s, 30000) s, ts FROM t) {sql}");
        let pace = Pace::new(|usage| usage.bytes < 8 << 20);
        let mut engine =
            Engine::new(&catalog().query(&sql).unwrap(), Limits::default()).paced(pace);
        let memory = allocation_counter::measure(|| {
            let outcome = push(&mut engine, 0, 0).and_then(|_| engine.finish());
            assert_eq!(outcome, Err(RunError::Interrupted), "{sql:.99}");
        });
        assert!(memory.bytes_max < 16 << 20, "{memory:?}: {sql:.99}");
    }
}

#[test]
fn unnest_counts_the_values_that_its_rows_share_once() {
    let sql =
        "SELECT SUM(CHAR_LENGTH(b[o])) FROM (SELECT SPLIT(REPEAT(s || ' ', 2500), ' ') b FROM t),
        UNNEST(b) WITH ORDINALITY u(x, o)";
    let limits = Limits { memory_bytes: 64 << 20 };
    let rows = push(&mut start(sql, limits), 0, 0).unwrap();
    assert_eq!(rows.last(), Some(&vec![Value::Int(30 * 2500)]));
}

#[test]
fn an_event_fails_on_arrival_if_a_bound_of_its_window_is_no_timestamp() {
    let (first, last) =
        (*crate::expr::TIMESTAMP_RANGE.start(), *crate::expr::TIMESTAMP_RANGE.end());
    for (window, times) in [
        ("TUMBLE($, INTERVAL '7' DAY)", &[first, last][..]),
        ("HOP($, INTERVAL '1' DAY, INTERVAL '3' DAY)", &[first + 86_400_000, last - 86_400_000]),
        ("CUMULATE($, INTERVAL '1' DAY, INTERVAL '7' DAY)", &[first, last]),
        ("SESSION($, INTERVAL '1' DAY)", &[last - 1_000]),
    ] {
        for group in ["", "GROUP BY window_start, window_end"] {
            let window = window.replace('$', "TABLE t, DESCRIPTOR(ts)");
            let sql = format!("SELECT window_end FROM {window} {group}");
            for &time in times {
                let error = push(&mut start(&sql, Limits::default()), 0, time).expect_err(&sql);
                assert!(matches!(error, RunError::Evaluation { blames_event: true, .. }), "{sql}");
                push(&mut start(&sql, Limits::default()), 0, time - time.signum() * (1 << 30))
                    .unwrap();
            }
        }
    }
}

#[test]
fn an_idle_source_closes_its_windows_and_a_replay_agrees() {
    let run = |ticks: &[i64]| {
        let mut engine =
            start("SELECT COUNT(*) FROM @ GROUP BY window_start, window_end", Limits::default());
        push(&mut engine, 0, 58_000).unwrap();
        for &tick in ticks {
            engine.advance(tick).unwrap();
            assert_eq!(engine.counts().rows, u64::from(tick >= 63_000));
        }
        let data = br#"{"k":1,"ts":59000}"#;
        engine.push(&Event { stream: "t", record_time: 70_000, data, ..Event::default() }).unwrap();
        (engine.pop().map(|change| change.row), engine.counts().late)
    };
    assert_eq!(run(&[62_999, 63_000, 65_000]), (Some(vec![Value::Int(1)]), 1));
    assert_eq!(run(&[]), run(&[64_000]));
}

#[test]
fn a_source_without_any_event_holds_the_others_back_only_until_its_idle_timeout() {
    let sql = "SELECT t.k FROM t LEFT JOIN silent FOR SYSTEM_TIME AS OF t.ts ON t.k = silent.k";
    let mut engine = start(sql, Limits::default());
    let rows =
        [60_000, 64_999, 65_000, 65_001].map(|time| push(&mut engine, 0, time).unwrap().len());
    assert_eq!(rows, [0, 0, 2, 1]);
}

#[test]
fn an_idle_table_with_an_old_timestamp_does_not_delay_a_join() {
    let sql = "SELECT t.k FROM t JOIN silent FOR SYSTEM_TIME AS OF t.ts ON t.k = silent.k";
    let mut engine = start(sql, Limits::default());
    let data = br#"{"k":0,"ts":0}"#;
    engine
        .push(&Event { stream: "silent", record_time: 60_000, data, ..Event::default() })
        .unwrap();
    let rows = [61_000, 64_000, 66_000].map(|time| push(&mut engine, 0, time).unwrap().len());
    assert_eq!(rows, [0, 0, 2]);
    engine.advance(71_000).unwrap();
    assert_eq!(engine.counts().rows, 3, "when both are idle");
}

#[test]
fn as_of_log_time_a_row_meets_its_predecessor_whatever_is_selected() {
    for columns in ["b.ts", "b.ts, a.*", "b.ts, b.*"] {
        let sql = format!(
            "SELECT {columns} FROM t a JOIN t FOR SYSTEM_TIME AS OF PROCTIME() b ON a.k = b.k"
        );
        let mut engine = start(&sql, Limits::default());
        assert!(push(&mut engine, 0, 10).unwrap().is_empty(), "{sql}");
        assert_eq!(push(&mut engine, 1, 20).unwrap()[0][0], Value::Int(10), "{sql}");
        assert_eq!(engine.memory_bytes(), engine.state_bytes());
    }
}

#[test]
fn a_time_that_would_differ_in_a_replay_is_refused() {
    let error = |sql| catalog().query(sql).unwrap_err().to_string();
    let sql = "SELECT PROCTIME() FROM (SELECT * FROM t ORDER BY ts)";
    assert!(error(sql).starts_with("line 1, column 8: PROCTIME() would differ"), "{}", error(sql));
    catalog().query(&sql.replace(" t ", " lenient ")).unwrap();
    let sql = "WITH c AS (SELECT k, PROCTIME() p FROM t) SELECT LAG(k) OVER (ORDER BY p)
        FROM (SELECT k, p FROM c UNION ALL SELECT SUM(k) OVER (ORDER BY p), p FROM c) EMIT CHANGES";
    assert!(error(sql).contains("needs a time attribute"));
}

#[test]
fn a_condition_on_the_window_keeps_the_allowed_lateness() {
    let sql = "SELECT COUNT(*) FROM TUMBLE(TABLE lenient, DESCRIPTOR(ts), INTERVAL '1' SECOND)
        WHERE YEAR(window_end) = 1970 GROUP BY window_start, window_end";
    let mut engine = start(sql, Limits::default());
    let [.., rows] = [0, 2_000, 1].map(|time| push(&mut engine, 0, time).unwrap());
    assert_eq!(rows, [[Value::Int(1)], [Value::Int(2)]]);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn merging_panes_counts_as_work() {
    let sql = "SELECT COUNT(DISTINCT REPEAT(s, 200))
        FROM HOP(TABLE t, DESCRIPTOR(ts), INTERVAL '1' SECOND, INTERVAL '25' MINUTE)
        GROUP BY window_start, window_end";
    let mut engine = start(sql, Limits { memory_bytes: 8 << 20 });
    (0..100).rev().for_each(|n| drop(push(&mut engine, n, n * 15_000).unwrap()));
    assert_eq!(engine.finish(), Err(RunError::WorkLimit { limit: 1 << 20 }));
}

/// If this fails, a restore of 0.2 stops the persistent queries of users. Keep their plans.
#[test]
fn checkpoints_of_release_0_2_become_rows_and_continue() {
    let stored = include_str!("checkpoints-v1.hex").lines().collect::<Vec<_>>();
    assert_eq!(stored.len(), BOUNDED.len() + GROWING.len());
    for (sql, hex) in BOUNDED.into_iter().chain(GROWING).zip(stored) {
        let new = || start(sql, Limits::default());
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let checkpoint: Vec<_> = (0..hex.len()).step_by(2).map(byte).collect();
        let (store, mut imported) = (Store::default(), new());
        imported.import(&checkpoint).expect(sql);
        store.save(&mut store.open(imported));

        let (mut engine, mut restored) = (new(), store.open(new()));
        (0..3).for_each(|n| drop(push(&mut engine, n, n * 15_000).unwrap()));
        for n in 3..12 {
            assert_eq!(
                push(&mut restored, n, n * 15_000),
                push(&mut engine, n, n * 15_000),
                "{sql}"
            );
        }
        let other = || start("SELECT k FROM t", Limits::default());
        assert_eq!(other().import(&checkpoint), Err(RunError::ForeignState));
        assert_eq!(other().attach(&(store.0 as Arc<dyn Backend>)), Err(RunError::ForeignState));
    }
}

#[test]
fn each_reader_of_a_nested_row_gets_its_fields_and_unread_ones_are_checked() {
    let mut catalog = Catalog::default();
    catalog
        .define("CREATE SOURCE t (r ROW<a INT, b INT, c INT>, x AS r.c) FROM STREAM 't'")
        .unwrap();
    let whole = Value::List([1, 2, 3].map(Value::Int).into());
    for (sql, expected) in [
        ("SELECT r.a + x FROM t WHERE r.b = 2", vec![Value::Int(4)]),
        ("SELECT r.a FROM t UNION ALL SELECT r.b FROM t", vec![Value::Int(1), Value::Int(2)]),
        ("SELECT r FROM t WHERE r.b = 2", vec![whole.clone()]),
        ("SELECT * FROM t WHERE r.b = 2", vec![whole, Value::Int(3)]),
        ("SELECT x FROM t", vec![Value::Int(3)]),
    ] {
        let mut engine = Engine::new(&catalog.query(sql).unwrap(), Limits::default());
        let event = |data| Event { stream: "t", data, ..Event::default() };
        engine.push(&event(br#"{"r":{"a":1,"b":2,"c":3}}"#)).unwrap();
        assert!(
            std::iter::from_fn(|| engine.pop()).flat_map(|change| change.row).eq(expected),
            "{sql}"
        );
        assert!(engine.push(&event(br#"{"r":{"a":true}}"#)).is_err(), "{sql}");
    }
}
