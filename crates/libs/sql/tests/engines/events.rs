//! Generates the events of the streams `a` and `b`, as a log for our engine and as tables for DuckDB.
//!
//! Values come from small sets and times lie on a grid, so that ties, duplicates and rows exactly on the
//! bound of a window are common.

use serde_json::json;

use crate::expressions::Dice;
use crate::run::Log;

/// 2024-03-01, in milliseconds since 1970.
const START: i64 = 1_709_251_200_000;

/// The allowed lateness of the source `lenient`, in milliseconds. That of `patient` covers all events.
pub(crate) const LATENESS: i64 = 2000;

const COLUMNS: &str = "k INT, n BIGINT, d DECIMAL(8, 2), f DOUBLE, s STRING, ok BOOLEAN, \
                       t TIMESTAMP(3), ts TIMESTAMP(3)";

pub(crate) struct Events {
    pub(crate) log: Log,
    /// Creates a table for each source, and `marks`: the watermark of each stream before each event.
    pub(crate) tables: String,
    /// Whether an event's time can be at or behind the watermark.
    pub(crate) late: bool,
}

impl Events {
    pub(crate) fn generate(seed: u64) -> Self {
        Self::first(70, 1, seed)
    }

    /// The same with another number of events. Fewer are a prefix of more. Each `write` of them
    /// share their record time, as those of an atomic write do.
    pub(crate) fn first(count: usize, write: usize, seed: u64) -> Self {
        let dice = Dice::new(!seed);
        // A watermark exactly 1 ms before an event can close the session that the event would touch, as
        // in Flink. Without late events, the delay therefore keeps watermarks off the grid.
        let orders = [(0, 100), (6000, 6100), (8000, 1000), (0, 0), (3000, 3100), (4000, 0)];
        let (disorder, delay) = orders[seed as usize % orders.len()];
        let late = delay <= disorder;
        // Some events happen before 1970.
        let age = dice.pick(&[0, 0, 0, START + 20_000]);
        let mut now = START;
        let mut recorded = START;
        let mut events = Vec::new();
        let mut rows = Vec::new();
        for position in 1..=count {
            now += dice.pick(&[0, 0, 250, 250, 500, 500, 1000, 3000]);
            if (position - 1) % write == 0 {
                recorded = now;
            }
            let jitter = if late && disorder > 0 { dice.pick(&[-1, 0, 0, 1]) } else { 0 };
            let ts = now - age - dice.between(0, disorder / 250) * 250 + jitter;
            let [k, n, d, f, s, ok, t] = [
                json!(dice.between(0, 4)),
                json!(dice.between(-9, 20)),
                json!((dice.between(-20, 40) * 35) as f64 / 100.0),
                json!(dice.between(-20, 40) as f64 / 4.0),
                json!(dice.pick(&["", "a", "ab", "Ab", " b ", "banana", "né", "a%b", "12"])),
                json!(dice.one_in(2)),
                json!(START + dice.between(-9, 9) * 2_617_654_321),
            ]
            .map(|value| if dice.one_in(8) { json!(null) } else { value });
            let stream = dice.pick(&["a", "b"]);
            rows.push(format!(
                "({k}, {n}, {d}, {f}, {s}, {ok}, epoch_ms({t}::BIGINT), epoch_ms({ts}), {position}, \
                 epoch_ms({recorded}), '{stream}')"
            ));
            let data = json!({"k": k, "n": n, "d": d, "f": f, "s": s, "ok": ok, "t": t, "ts": ts});
            events.push((stream.to_owned(), recorded, data.to_string()));
        }
        let mut tables = format!(
            "CREATE OR REPLACE TABLE log ({}, pos BIGINT, pt TIMESTAMP, stream STRING);
             INSERT INTO log VALUES {};
             CREATE OR REPLACE TABLE marks AS SELECT pos AS mark_pos, name, coalesce((
                 SELECT max(epoch_ms(ts)) - {delay} FROM log WHERE stream = name AND pos < e.pos
             ), -9999999) AS mark FROM log e, (VALUES ('a'), ('b')) names(name);",
            COLUMNS.replace("(3)", ""),
            rows.join(",\n").replace('"', "'"),
        );
        let mut sources = String::new();
        for (name, stream, delay, key, lateness) in [
            ("a", "a", delay, "", 0),
            ("b", "b", delay, "", 0),
            ("lenient", "a", delay, "", LATENESS),
            ("patient", "b", 0, "", disorder + 1000),
            ("versions", "b", disorder + 100, "PRIMARY KEY (k) NOT ENFORCED,", 0),
        ] {
            sources += &format!(
                "CREATE SOURCE {name} ({COLUMNS}, pos BIGINT METADATA FROM 'position', pt AS PROCTIME(),
                 {key} WATERMARK FOR ts AS ts - {}) FROM STREAM '{stream}'
                 WITH ('allowed-lateness' = '{lateness} ms', 'on-error' = 'skip');",
                interval(delay),
            );
            tables +=
                &format!("CREATE OR REPLACE TABLE {name} AS FROM log WHERE stream = '{stream}';");
        }
        Self { log: Log::new(&sources, events), tables, late }
    }
}

pub(crate) fn interval(milliseconds: i64) -> String {
    format!("INTERVAL '{}' SECOND", milliseconds as f64 / 1000.0)
}
