//! Hostile statements. A test's thread has 2 MiB of stack, like those of the server.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_fuzz::Target;

use super::results::try_rows;
use super::{ERRORS, PLANS, catalog};
use crate::plan::{Plan, Step, Timing};
use crate::rewrite::roles::Role;
use crate::{Catalog, Pace, split};

fn refusal(catalog: &Catalog, sql: &str) -> String {
    catalog.query(sql).err().map(|error| error.message).unwrap_or_default()
}

/// `v0` is `sql`, and each further view is `step` with the previous one for `@`.
fn views(sql: &str, step: &str, count: usize) -> Catalog {
    let mut catalog = catalog();
    catalog.insert("v0", &format!("CREATE VIEW v0 AS {sql}"));
    for n in 1..=count {
        let query = step.replace('@', &format!("v{}", n - 1));
        catalog.insert(&format!("v{n}"), &format!("CREATE VIEW v{n} AS {query}"));
    }
    catalog
}

/// The same with WITH, which needs no nesting.
fn chain(step: &str, count: usize) -> String {
    let link = |n| format!(", t{} AS ({})", n + 1, step.replace('@', &format!("t{n}")));
    let links: String = (0..count).map(link).collect();
    format!("WITH t0 AS (SELECT v FROM a){links} SELECT v FROM t{count} WHERE v > 0")
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn no_expression_overflows_the_stack_even_in_the_deepest_view() {
    for (open, close) in [
        ("(", ")"),
        ("ABS(", ")"),
        ("- ", ""),
        ("NOT ", ""),
        ("INTERVAL ", ""),
        ("ARRAY[", "]"),
        ("ARRAY<", " >"),
        ("ARRAY((", "))"),
        ("ARRAY(((((((((((", ")))))))))))"),
        ("v IN (((((((((((", ")))))))))))"),
        ("v IN (((", ")))"),
        ("v = ANY(", ")"),
        ("v[", "]"),
        ("v.", "()"),
        ("v.[", "]"),
        ("CAST(", " AS INT)"),
        ("CASE WHEN TRUE THEN ", " END"),
        ("SUM(v) OVER (ORDER BY ", ")"),
        ("SUM(v ORDER BY ", ")"),
        ("FLOOR(", ", v, v)"),
        ("POSITION(", ")"),
        ("JSON_OBJECT('a' VALUE ", ")"),
        ("JSON_VALUE('1', '$' DEFAULT ", " ON ERROR)"),
        ("CASE v WHEN 1, 2, 3, 4, 5, 6, 7, 8 THEN ", " END"),
        ("MAP[v, ", "]"),
        ("(v, ", ")"),
        ("v BETWEEN SYMMETRIC v AND (", ")"),
        ("SUBSTRING(", ", 1, 2, 3)"),
        ("", " + v"),
        ("", " IS NULL"),
        ("", " + v[1]"),
        ("", "[1]"),
        ("", "::INT"),
        ("", " UNION SELECT 1"),
        ("", " INTERSECT SELECT 1"),
        ("(SELECT ", ")"),
        ("v NOT IN (SELECT ", " FROM b)"),
        ("ABS(ABS(ABS(ABS(ABS(ABS(ABS(ABS((SELECT ", ")))))))))"),
    ] {
        for (calls, count) in [(0, 7), (0, 23), (0, 99), (0, 1200), (11, 4), (11, 12), (11, 99)] {
            let before = "ABS(".repeat(calls) + &open.repeat(count);
            let sql =
                format!("SELECT {before}v{}{} FROM a", close.repeat(count), ")".repeat(calls));
            let query = views(&sql, "SELECT * FROM @", 14).query("SELECT * FROM v14");
            assert!(query.map(|query| query.explain()).is_err() || count < 1200, "{open} {close}");
        }
    }
    let nested = format!("SELECT {}v{} FROM a", "ABS(".repeat(12), ")".repeat(12));
    let long = format!("SELECT v{} FROM a WHERE v IN (0{})", " + v".repeat(99), ", 1".repeat(3000));
    for sql in [nested, long] {
        assert_eq!(refusal(&views(&sql, "SELECT * FROM @", 14), "SELECT * FROM v14"), "");
    }
}

#[test]
fn large_statements_are_refused_with_the_limit() {
    let catalog = catalog();
    for (sql, expected) in [
        (" ".repeat(70_000), "65536 bytes"),
        (format!("VALUES 1{}", ",1".repeat(5000)), "10000 tokens"),
        (format!("SELECT *{} FROM a", ",*".repeat(200)), "512 columns"),
        (
            format!("SELECT {}f(v{}){}", "FLOOR(".repeat(11), ",v".repeat(4900), ",v)".repeat(11)),
            "too complex",
        ),
        (
            format!("SELECT * FROM {}a{}", "(SELECT * FROM ".repeat(24), ")".repeat(24)),
            "16 queries",
        ),
        ("(".repeat(9000), "24 parentheses"),
        (chain("SELECT * FROM @ UNION ALL SELECT * FROM @", 60), "256 operators"),
        (
            format!("SELECT v IN (v{}) x FROM a ORDER BY x{}", ",v".repeat(999), ",x".repeat(999)),
            "too large",
        ),
    ] {
        let message = refusal(&catalog, &sql);
        assert!(message.contains(expected), "{expected}: {message}");
    }
    let doubling = views("SELECT v FROM a", "SELECT l.v FROM @ l, @ r", 12);
    assert!(refusal(&doubling, "SELECT * FROM v12").contains("256 operators"));
    let circle = views("SELECT * FROM v1", "SELECT * FROM @", 1);
    assert!(refusal(&circle, "SELECT * FROM v1").contains("are nested"));
}

#[test]
fn long_chains_of_operators_are_planned_without_exponential_growth() {
    for (step, count) in [("SELECT v + v AS v FROM @", 200), ("SELECT DISTINCT v FROM @", 250)] {
        let query = catalog().query(&chain(step, count)).unwrap();
        assert!(query.clone().explain().lines().all(|line| line.trim().len() < 1000));
    }
}

/// Each part is costly, and each form repeats it. Allocated bytes stand for work, which a test cannot time.
#[test]
#[ignore = "slow: .ci/slow runs it"]
fn planning_is_bounded_and_stops_on_request_however_a_costly_part_is_repeated() {
    let fields: Vec<_> = (0..700).map(|n| format!("f{n} INT")).collect();
    let parts = [
        format!("UPPER(UPPER('{}'))", "a".repeat(20_000)),
        format!("0.{}e0", "1".repeat(20_000)),
        "REPEAT('a', 999999)".to_owned(),
        "LPAD('a', 999999, 'b')".to_owned(),
        "REGEXP(note, '[ab]{99}c')".to_owned(),
        format!("CAST(NULL AS ROW<{}>)", fields.join(",")),
        format!("v IN (0{})", ",1".repeat(1_000)),
    ];
    for part in &parts {
        let item = format!("{part} IS NULL");
        let copies = (8_000 / item.len()).clamp(1, 200);
        let items = vec![&*item; copies].join(",");
        let uses = vec!["COUNT(*) OVER w"; 500].join(",");
        let step = format!("SELECT *, {item} FROM @");
        for (catalog, sql) in [
            (catalog(), format!("SELECT {items} FROM a")),
            (
                catalog(),
                format!("SELECT {uses} FROM a WINDOW w AS (PARTITION BY {items} ORDER BY ts)"),
            ),
            (catalog(), format!("SELECT {item} x FROM a ORDER BY x{}", ",x".repeat(2_000))),
            (views("SELECT * FROM a", &step, 13), "SELECT * FROM v13".to_owned()),
            (
                views(&step.replace('@', "a"), "SELECT * FROM @ UNION ALL SELECT * FROM @", 13),
                "SELECT * FROM v13".to_owned(),
            ),
        ] {
            let memory = allocation_counter::measure(|| drop(catalog.query(&sql)));
            let is_bounded = memory.bytes_total < 8 << 30 && memory.bytes_max < 64 << 20;
            assert!(is_bounded, "{memory:?}: {part:.40} in {sql:.40}");
            let (mut catalog, reports) = (catalog, Arc::new(AtomicU64::new(0)));
            let counted = Arc::clone(&reports);
            catalog.set_pace(Pace::new(move |_| counted.fetch_add(1, Relaxed) < 3));
            assert!(refusal(&catalog, &sql).ends_with("interrupted"), "{part:.40} in {sql:.40}");
            assert_eq!(reports.load(Relaxed), 4);
        }
    }
}

#[test]
fn a_view_that_no_query_could_select_is_refused() {
    let long = |n: usize, from: &str| {
        let sql = format!("CREATE VIEW v{n} AS SELECT v FROM {from} /*{}*/", " ".repeat(64_000));
        (sql, format!("SELECT * FROM v{n}"))
    };
    let large = |n: usize, from: &str| {
        let wide = ", v + 1".repeat(400);
        let sql = format!("CREATE VIEW v{n} AS SELECT DISTINCT v{wide} FROM {from}, b, b c, b d");
        (sql, format!("SELECT * FROM v{n}"))
    };
    for view in [&long as &dyn Fn(usize, &str) -> _, &large] {
        let mut catalog = catalog();
        let mut from = "a".to_owned();
        let refused = (0..15).any(|n| {
            let (create, select) = view(n, &from);
            from = format!("v{n}");
            let created = catalog.define(&create);
            assert!(created.is_err() || refusal(&catalog, &select).is_empty(), "{select}");
            created.is_err()
        });
        assert!(refused);
    }
}

/// What `plan.rs` promises the engine.
fn check(plan: &Plan) {
    let inputs: Vec<_> = plan.inputs.iter().flat_map(|input| &input.columns).collect();
    let bounded = |side: usize, time: usize| {
        let role = plan.inputs[side].roles()[time];
        assert!(role.is_event_time() || [Role::End, Role::Clock { driving: true }].contains(&role));
    };
    match &plan.step {
        Step::Project(exprs) => {
            for part in exprs.iter().flat_map(|expr| expr.parts()) {
                assert!(part.as_column().is_none_or(|n| inputs[n].ty == part.ty));
            }
        }
        Step::Windows { time, .. } | Step::Over { time, .. } => bounded(0, *time),
        Step::TopN { window_end: Some(end), .. } | Step::Analytic { window_end: Some(end), .. } => {
            bounded(0, *end)
        }
        Step::WindowAggregate { .. } | Step::LogTime => assert!(!plan.inputs[0].updating),
        Step::Join { keys, timing, .. } => {
            assert!(keys.iter().all(|(l, r)| inputs[*l].ty == plan.inputs[1].columns[*r].ty));
            if let Timing::Interval { times, .. }
            | Timing::AsOf { times }
            | Timing::Window { ends: times } = timing
            {
                bounded(0, times.0);
                bounded(1, times.1);
            }
        }
        _ => {}
    }
}

/// Exchanges whole words, which leaves many statements valid, and runs those.
#[test]
fn fuzz_statements() {
    const ALIKE: [&[&str]; 5] = [
        &["a", "b", "wa", "wb", "counts", "ranked", "newest"],
        &[
            "k",
            "v",
            "ts",
            "p",
            "n",
            "window_start",
            "window_end",
            "window_time",
            "NULL",
            "PROCTIME()",
        ],
        &["JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"],
        &["SELECT", "SELECT DISTINCT", "SELECT *,", "SELECT COUNT(*),", "SELECT PROCTIME(),"],
        &["1", "2", "0", "9223372036854775807"],
    ];
    let catalog = catalog();
    let pieces = [PLANS, PLANS, ERRORS].into_iter().flat_map(split);
    let good: Vec<Vec<u8>> = pieces.map(|piece| piece.text.into()).collect();
    Target::new("statements", 600).allocating(2048, 8 << 20).made(
        |rng| {
            if rng.below(4) == 0 {
                return quorate_fuzz::mutate(&good, rng);
            }
            let mut below = |bound: usize| rng.below(bound as u64) as usize;
            let in_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
            let words = good[below(good.len())].chunk_by(|a, b| in_word(a) && in_word(b));
            let words = words.flat_map(|word| {
                let alike =
                    ALIKE.iter().find(|set| set.iter().any(|alike| alike.as_bytes() == word));
                alike.filter(|_| below(8) == 0).map_or(word, |set| set[below(set.len())].as_bytes())
            });
            words.copied().collect()
        },
        |input, _| {
            let sql = String::from_utf8_lossy(input);
            assert!(split(&sql).iter().all(|piece| sql[piece.offset..].starts_with(piece.text)));
            match catalog.query(&sql) {
                Ok(query) => {
                    query.plan.operators().for_each(check);
                    let _ = (query.explain(), try_rows(&query));
                }
                Err(error) => assert!(error.line > 0 && error.column > 0, "{error}"),
            }
        },
    );
}
