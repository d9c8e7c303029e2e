//! Generates views over a ledger, a table of upserts and a topic, and views over those views.
//!
//! A write has many events and spans the streams, replaces one key several times, and moves divisors
//! through zero. The topic's partitions are far apart in time. After each log entry, each view must
//! equal DuckDB's result at the end of a write, and report a failure if a divisor is zero there.

use std::env;

use crate::duck::DuckDb;
use crate::expressions::Dice;
use crate::node::{Node, event};
use crate::run::{Checked, Table, report, rounded, same_rows};
use quorate_proto::{command::v1::command::Op, event::v1::Event, kafka::v1::CreateTopicRequest};

const WRITES: usize = 16;
const PARTITIONS: usize = 3;

const SOURCES: [&str; 3] = [
    "CREATE SOURCE ledger (id INT, k INT, v INT) FROM STREAM 'ledger'",
    "CREATE SOURCE items (id INT, k INT, v INT, PRIMARY KEY (id)) FROM STREAM 'items' WITH ('format' = 'upsert')",
    "CREATE SOURCE sales (k INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) FROM STREAM 'sales'",
];

/// The closed windows of the topic, for Quorate and for DuckDB.
const WINDOWS: [&str; 2] = [
    "SELECT k, SUM(v) AS v FROM TUMBLE(TABLE sales, DESCRIPTOR(ts), INTERVAL '5' SECOND) GROUP BY k, window_start, window_end",
    "SELECT k, SUM(v) AS v FROM sales WHERE ts // 5000 < (SELECT if(count(*) = 3, min(ts), 0) // 5000 \
     FROM (SELECT max(ts) AS ts FROM sales GROUP BY stream)) GROUP BY k, ts // 5000",
];

/// Queries over `@a` and `@b`, each with one that has a row for each of its failures.
const SHAPES: [(&str, Option<&str>); 9] = [
    ("SELECT k, SUM(v) AS v FROM @a GROUP BY k HAVING SUM(v) <> 0", None),
    (
        "SELECT k, 60 / SUM(v) AS v FROM @a GROUP BY k",
        Some("SELECT k FROM @a GROUP BY k HAVING SUM(v) = 0"),
    ),
    ("SELECT k, COALESCE(6 / v, 1) AS v FROM @a", Some("FROM @a WHERE v = 0")),
    ("SELECT k, MAX(v) AS v FROM @a WHERE 6 / v < 6 GROUP BY k", Some("FROM @a WHERE v = 0")),
    (
        "SELECT k, SUM(v) AS v FROM (SELECT k, v FROM @a UNION ALL SELECT k, -v FROM @b) GROUP BY k",
        None,
    ),
    ("SELECT k, v FROM @a EXCEPT ALL SELECT k, v FROM @b", None),
    (
        "SELECT x.k, MIN(y.v) AS v FROM @a x LEFT JOIN @b y ON x.k = y.k AND 6 / (x.v + y.v) > 1 GROUP BY x.k",
        Some("FROM @a x JOIN @b y ON x.k = y.k AND x.v + y.v = 0"),
    ),
    (
        "SELECT k, v FROM items x WHERE EXISTS (SELECT 1 FROM @b y WHERE x.k = y.k AND 6 / (x.v + y.v) > 1)",
        Some("FROM items x JOIN (SELECT DISTINCT k, v FROM @b) y ON x.k = y.k AND x.v + y.v = 0"),
    ),
    (
        "SELECT k, v + 6 / total AS v FROM items, (SELECT SUM(v) AS total FROM @b) t",
        Some("FROM items, (SELECT SUM(v) AS total FROM @b) t WHERE total = 0"),
    ),
];

struct Generated {
    name: String,
    select: String,
    /// Counts the view's own failures in DuckDB.
    failures: String,
    reads_views: bool,
    last: Option<(u64, Table)>,
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn each_read_of_a_view_equals_duckdb_at_the_end_of_a_write() {
    let Some(mut duckdb) = DuckDb::start() else { return };
    let setting = |name, default| env::var(name).map_or(default, |n| n.parse().expect("a number"));
    let first = setting("QUORATE_SQL_FIRST", 0);
    let seeds = first..first + setting("QUORATE_SQL_SEEDS", 6);
    let failure = |seed| {
        Some(format!(
            "QUORATE_SQL_FIRST={seed} QUORATE_SQL_SEEDS=1\n{}",
            check(seed, &mut duckdb).err()?
        ))
    };
    report(seeds.filter_map(failure).collect());
}

/// The writes, which DuckDB gets as the table `log`.
fn generate_writes(dice: &Dice, duckdb: &mut DuckDb) -> Checked<Vec<Vec<Event>>> {
    let mut times = [0; PARTITIONS];
    let mut rows = Vec::new();
    let mut writes = vec![Vec::new(); WRITES];
    for write in &mut writes {
        let partition = dice.pick(&[0, 0, 1, 2]);
        let sales = format!("sales:{partition}");
        for _ in 0..dice.pick(&[1, 2, 8, 24]) {
            let stream = dice.pick(&["ledger", "items", &sales]);
            times[partition] += 1_000;
            let ts = times[partition];
            let [id, k, v] = [dice.between(0, 5), dice.between(0, 3), dice.between(-2, 2)];
            rows.push(format!("({}, '{stream}', {id}, {k}, {v}, {ts})", rows.len() + 1));
            write
                .push(event(stream, &format!(r#"{{"id": {id}, "k": {k}, "v": {v}, "ts": {ts}}}"#)));
        }
    }
    duckdb.run(&format!(
        "CREATE OR REPLACE TABLE log AS FROM (VALUES {}) t (pos, stream, id, k, v, ts);
         CREATE OR REPLACE TABLE seen AS FROM log;
         CREATE OR REPLACE VIEW ledger AS FROM seen WHERE stream = 'ledger';
         CREATE OR REPLACE VIEW sales AS FROM seen WHERE stream LIKE 'sales:%';
         CREATE OR REPLACE VIEW items AS FROM seen WHERE stream = 'items'
             QUALIFY pos = max(pos) OVER (PARTITION BY id)",
        rows.join(", ")
    ))?;
    Ok(writes)
}

/// Adds a view over the sources and the earlier views to both systems.
fn create_view(
    dice: &Dice,
    earlier: &[Generated],
    node: &mut Node,
    duckdb: &mut DuckDb,
) -> Checked<Generated> {
    let mut inputs = vec!["ledger", "items"];
    inputs.extend(earlier.iter().map(|view| view.name.as_str()));
    let [a, b] = [dice.pick(&inputs), dice.pick(&inputs)];
    let fill = |shape: &str| shape.replace("@a", a).replace("@b", b);
    let (shape, failures) =
        if earlier.is_empty() { (WINDOWS[0], None) } else { dice.pick(&SHAPES) };
    let name = format!("view{}", earlier.len());
    let select = fill(shape);
    node.sql(&format!("CREATE MATERIALIZED VIEW {name} AS {select}"))?;

    let mut theirs = if earlier.is_empty() { WINDOWS[1].to_owned() } else { select.clone() };
    for divisor in ["SUM(v)", "v", "(x.v + y.v)", "total"] {
        theirs = theirs.replace(&format!(" / {divisor}"), &format!(" / nullif({divisor}, 0)"));
    }
    duckdb.run(&format!("CREATE OR REPLACE VIEW {name} AS {theirs}"))?;
    let failures =
        format!("SELECT count(*) FROM ({})", fill(failures.unwrap_or("FROM log LIMIT 0")));
    Ok(Generated { name, reads_views: select.contains("view"), select, failures, last: None })
}

fn check(seed: u64, duckdb: &mut DuckDb) -> Checked<()> {
    let dice = Dice::new(seed);
    let mut writes = generate_writes(&dice, duckdb)?.into_iter();
    let mut node = Node::new();
    SOURCES.iter().try_for_each(|source| node.sql(source))?;
    let mut views = vec![create_view(&dice, &[], &mut node, duckdb)?];
    let topic = CreateTopicRequest {
        name: "sales".into(),
        partitions: PARTITIONS as u32,
        ..Default::default()
    };
    node.apply(Op::CreateTopic(topic))?;

    let mut ends = vec![0];
    loop {
        let end = ends[ends.len() - 1];
        let is_current = |view: &Generated| view.last.as_ref().is_some_and(|(at, _)| *at == end);
        if writes.len() == 0 && views.iter().all(is_current) {
            return Ok(());
        }
        if dice.one_in(20)
            && let Some(write) = writes.next()
        {
            ends.push(end + write.len() as u64);
            node.append(1_000, write);
            if views.len() < 6 {
                views.push(create_view(&dice, &views, &mut node, duckdb)?);
            }
        }
        node.step_or_fail(&dice)?;
        views.iter_mut().try_for_each(|view| compare(view, &ends, &node, duckdb))?;
    }
}

fn compare(view: &mut Generated, ends: &[u64], node: &Node, duckdb: &mut DuckDb) -> Checked<()> {
    let Generated { name, select, failures, reads_views, last } = view;
    let Some((position, rows)) = node.news(name, last)? else { return Ok(()) };
    let what = format!("{name} at {position}: {select}");
    if !ends.contains(&position) {
        return Err(format!("{what}: no write ends there").into());
    }
    let expected = duckdb.run(&format!(
        "CREATE OR REPLACE TABLE seen AS FROM log WHERE pos <= {position}; FROM {name}"
    ))?;
    same_rows(&what, &rounded(rows, |_| true), &rounded(expected, |_| true))?;
    let own: u64 = duckdb.run(failures)?[0][0].parse()?;
    let omissions = node.omissions(name, position)?;
    // A view also reports the failures of the views that it reads.
    let is_right = if *reads_views { omissions.failed >= own } else { omissions.failed == own };
    if !is_right || omissions.late > 0 {
        return Err(format!("{what}: {omissions:?}, but it has {own} failures").into());
    }
    Ok(())
}
