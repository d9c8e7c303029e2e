//! Filters on the current time, against the query that ends at the same time, and SINCE.

use std::collections::BTreeMap;

use quorate_dataflow::Change;

use super::Store;
use crate::{Catalog, Engine, Event, Limits, Query, Row};

/// `@` stands for `NOW() - INTERVAL '2' SECOND`.
const QUERIES: [&str; 17] = [
    "SELECT k, ts FROM t WHERE ts > @",
    "SELECT k FROM t WHERE @ <= ts AND k > 0",
    "SELECT k, ts FROM t WHERE ts < @",
    "SELECT k, ts FROM t WHERE CURRENT_TIMESTAMP >= ts",
    "SELECT COUNT(*), MAX(ts) FROM t WHERE ts BETWEEN @ AND NOW() + INTERVAL '0.5' SECOND",
    "SELECT k FROM t WHERE NOW() BETWEEN ts AND TIMESTAMPADD(SECOND, k, ts)",
    "SELECT k FROM t WHERE TIMESTAMPADD(SECOND, k + k + k + k + k - k - k - k - k, ts) BETWEEN @ AND NOW()",
    "SELECT k FROM t WHERE fine > @ AND fine <= NOW()",
    "SELECT k FROM t WHERE fine >= @ AND fine < NOW()",
    "SELECT k, COUNT(*) FROM t GROUP BY k HAVING MAX(ts) BETWEEN @ AND NOW()",
    "SELECT k FROM t GROUP BY k HAVING MAX(ts) < NOW()",
    "SELECT k, ts FROM t QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts DESC) = 1 AND ts > @",
    "SELECT a.k, b.ts FROM t a JOIN t b ON a.k = b.k WHERE a.ts > @ AND b.ts > @",
    "SELECT a.k, b.ts FROM t a LEFT JOIN t b ON a.k = b.k + 1 WHERE b.ts > @",
    "SELECT k FROM t a WHERE ts > @ AND NOT EXISTS (SELECT * FROM t b WHERE b.k = a.k + 1 AND b.ts > @)",
    "SELECT k FROM t a WHERE EXISTS (SELECT * FROM t b WHERE b.k = a.k AND a.ts > @)",
    "SELECT k FROM (SELECT k, MIN(ts) AS m FROM t WHERE ts > @ GROUP BY k) WHERE m >= @ AND m < NOW()",
];

fn catalog(now: i64) -> Catalog {
    let mut catalog = Catalog::default();
    let source = "CREATE SOURCE t (k INT, ts TIMESTAMP(3), fine TIMESTAMP(6), p AS PROCTIME()) FROM STREAM t";
    catalog.define(source).unwrap();
    catalog.set_now(now);
    catalog
}

fn plan(sql: &str, now: i64) -> Query {
    catalog(now).query(&sql.replace('@', "NOW() - INTERVAL '2' SECOND")).expect(sql)
}

fn start(sql: &str, now: i64) -> Engine {
    Engine::new(&plan(&format!("{sql} EMIT CHANGES"), now), Limits::default())
}

/// Events are early, punctual, late or without a time, and often at the bound of a comparison.
fn push(engine: &mut Engine, number: i64, record_time: i64) {
    let time = record_time + (number * 7 % 13 - 8) * 500;
    let (seconds, millis) = (time / 1000, time % 1000);
    let fine = format!(
        "1970-01-01 00:{:02}:{:02}.{millis:03}{:03}",
        seconds / 60 % 60,
        seconds % 60,
        number % 2
    );
    let data = match number % 11 {
        10 => r#"{"k":1}"#.to_owned(),
        _ => format!(r#"{{"k":{},"ts":{time},"fine":"{fine}"}}"#, number % 4),
    };
    let event = Event { stream: "t", record_time, data: data.as_bytes(), ..Event::default() };
    engine.push(&event).unwrap();
}

const fn recorded(number: i64) -> i64 {
    10_000 + number / 2 * 500
}

fn drain(engine: &mut Engine) -> Vec<Change<Row>> {
    std::iter::from_fn(|| engine.pop()).collect()
}

fn rows(changes: &[Change<Row>]) -> BTreeMap<String, u32> {
    let mut rows = BTreeMap::new();
    for Change { kind, row } in changes {
        let count: &mut u32 = rows.entry(format!("{row:?}")).or_default();
        *count = count.checked_add_signed(if kind.adds() { 1 } else { -1 }).expect("it was there");
    }
    rows.retain(|_, count| *count > 0);
    rows
}

#[test]
fn the_rows_are_always_those_of_the_query_that_ends_then_however_time_advances() {
    for sql in QUERIES {
        let live = plan(&format!("{sql} EMIT CHANGES"), 0);
        let start =
            |now| Engine::new(&Query { began: Some(now), ..live.clone() }, Limits::default());
        let store = Store::default();
        let (mut often, mut changes) = (store.open(start(0)), Vec::new());
        let mut events = 0;
        let times = (10_000..20_000).step_by(500).flat_map(|now| [now, now + 1, now + 499]);
        for (step, now) in times.enumerate() {
            while events < 24 && recorded(events) <= now {
                push(&mut often, events, recorded(events));
                events += 1;
            }
            often.advance(now).unwrap();
            changes.extend(drain(&mut often));
            if step % 4 != 3 {
                continue;
            }
            store.save(&mut often);
            often = store.open(start(0));

            let mut ending = Engine::new(&plan(sql, now), Limits::default());
            let (mut once, mut begun) = (start(0), start(now));
            for engine in [&mut ending, &mut once, &mut begun] {
                (0..events).for_each(|n| push(engine, n, recorded(n)));
                engine.advance(now).unwrap();
            }
            ending.finish().unwrap();
            let expected = rows(&drain(&mut ending));
            assert_eq!(rows(&changes), expected, "at {now}: {sql}");
            assert_eq!(rows(&drain(&mut begun)), expected, "begun at {now}: {sql}");
            assert_eq!(drain(&mut once), changes, "replayed at {now}: {sql}");
        }
        assert!(changes.len() > 2, "{sql}");
    }
}

#[test]
fn rows_that_are_too_old_take_no_state_even_in_a_join() {
    for sql in ["SELECT k, COUNT(*) FROM t WHERE ts > @ GROUP BY k", QUERIES[12]] {
        let (mut live, mut later) = (start(sql, 0), start(sql, 3_000_000));
        assert!(live.follows_log_time());
        for n in 0..400 {
            push(&mut live, n, recorded(n));
            push(&mut later, n, recorded(n));
            drain(&mut live);
            assert!(live.state_bytes() < 20_000, "{sql}");
            assert_eq!((later.state_bytes(), later.pop()), (0, None), "{sql}");
        }
        live.advance(3_000_000).unwrap();
        assert_eq!(live.state_bytes(), 0, "{sql}");
    }
}

#[test]
fn many_rows_of_one_instant_leave_in_bounded_calls_and_one_step() {
    let mut engine = start("SELECT k FROM t WHERE p > @", 0);
    (0..1_000).for_each(|n| push(&mut engine, n, 10_000));
    let mut changes = drain(&mut engine);
    assert_eq!(engine.slide(11_999), Ok(false));
    let mut calls = 0;
    while engine.slide(50_000).unwrap() {
        calls += 1;
        changes.extend(drain(&mut engine));
        assert_eq!(changes.len(), if engine.is_sliding() { 1_000 } else { 2_000 });
    }
    assert!(calls >= 1_000 / 64);
    assert!(rows(&changes).is_empty());
}

#[test]
fn a_current_time_that_cannot_slide_is_refused_or_noted() {
    let catalog = catalog(0);
    for clause in [
        "WHERE ts > NOW() OR k = 1",
        "WHERE ts = NOW()",
        "WHERE ts NOT BETWEEN NOW() AND p",
        "WHERE CAST(ts AS DATE) >= CURRENT_DATE",
        "WHERE ts > NOW() - INTERVAL '1' MONTH",
        "WHERE TIMESTAMPDIFF(SECOND, ts, NOW()) < 5",
        "WHERE NOW() IN (SELECT ts FROM t)",
        "HAVING COUNT(*) FILTER (WHERE ts > NOW()) > 1",
    ] {
        let sql = format!("SELECT COUNT(*) FROM t {clause}");
        catalog.query(&sql).expect(clause);
        let error = catalog.query(&format!("{sql} EMIT CHANGES")).expect_err(clause);
        assert!(error.message.contains("`ts > NOW() - INTERVAL '1' HOUR`"), "{error}");
    }
    let window =
        "SELECT COUNT(*) FROM t WHERE ts < NOW() GROUP BY TUMBLE(p, INTERVAL '1' DAY) EMIT CHANGES";
    assert!(catalog.query(window).unwrap_err().message.contains("filter afterwards"));
    let hidden = plan("SELECT COUNT(*) FILTER (WHERE ts > @) FROM t EMIT CHANGES", 0);
    assert!(hidden.notes()[0].contains("slides only in a comparison"));

    let sql = "SELECT k FROM t WHERE ts > NOW() - INTERVAL '1' HOUR AND k > 0 EMIT CHANGES";
    let query = catalog.query(sql).unwrap();
    assert!(query.notes().is_empty() && query.is_updating() && !query.is_stateless());
    assert!(query.explain().contains("Slide [ts > NOW() - 1h]"), "{}", query.explain());
    assert!(query.to_flink(None, &[]).unwrap_err().to_string().contains("NOW()"));
}

#[test]
fn since_takes_a_constant_time_and_stays_a_name() {
    for (sql, since) in [
        ("SELECT k FROM t EMIT CHANGES SINCE NOW()", Some(9_000)),
        ("SELECT k FROM t EMIT CHANGES SINCE @", Some(7_000)),
        ("SELECT k FROM t EMIT CHANGES SINCE TIMESTAMP '1970-01-01 00:00:01'", Some(1_000)),
        ("INSERT INTO STREAM 's' SELECT k FROM t SINCE '1970-01-01 00:00:02'", Some(2_000)),
        ("INSERT INTO STREAM 's' SELECT k FROM t WHERE k > 0 SINCE NOW()", Some(9_000)),
        ("INSERT INTO STREAM 's' SELECT k since FROM t since", None),
    ] {
        let query = plan(sql, 9_000);
        assert_eq!(query.since(), since, "{sql}");
        let refusal = query.to_flink(None, &[]).err().map(|error| error.to_string());
        assert_eq!(refusal.is_some_and(|text| text.contains("SINCE")), since.is_some());
    }
    for (rest, message) in [
        ("SINCE NOW()", "needs EMIT CHANGES"),
        ("EMIT CHANGES SINCE 5", "expected a time after SINCE"),
        ("EMIT CHANGES SINCE CAST(NULL AS TIMESTAMP)", "expected a time after SINCE"),
        ("EMIT CHANGES SINCE ts", "unknown column"),
    ] {
        let error = catalog(0).query(&format!("SELECT k FROM t {rest}")).unwrap_err();
        assert!(error.message.contains(message), "{error}");
    }
}

#[test]
fn every_way_to_follow_log_time_is_found_without_planning() {
    let clocks = "now() CURRENT_TIMESTAMP CURRENT_DATE CURRENT_TIME CURRENT_ROW_TIMESTAMP() LOCALTIME \
        LOCALTIMESTAMP UNIX_TIMESTAMP() PROCTIME() 'idle-timeout'";
    for clock in clocks.split(' ') {
        assert!(crate::may_follow_time(&format!("SELECT k FROM t WHERE ts>{clock}")), "{clock}");
    }
    assert!(!crate::may_follow_time("SELECT known, SUM(n) AS currently FROM t GROUP BY known"));
}
