//! Compares local times, and windows by local time, with those of DuckDB around changes of clocks.

use serde_json::json;

use crate::duck::DuckDb;
use crate::expressions::Dice;
use crate::run::{Checked, Log, same_rows};

const QUARTER_HOUR: i64 = 900_000;

/// Zones, each with a second since 1970 at which its clocks changed.
const CHANGES: [(&str, i64); 8] = [
    ("Europe/Berlin", 1_711_846_800),
    ("Europe/Berlin", 1_729_990_800),
    ("America/Los_Angeles", 1_730_624_400),
    // Midnight is skipped; the last hour of a day is repeated; the first one is.
    ("America/Sao_Paulo", 1_508_036_400),
    ("America/Sao_Paulo", 1_518_919_200),
    ("America/Havana", 1_699_160_400),
    // By half an hour, and by a whole day.
    ("Australia/Lord_Howe", 1_712_415_600),
    ("Pacific/Apia", 1_325_239_200),
];

/// The function and its intervals; for DuckDB, the start and end of window `n` of the time `l`.
const WINDOWS: [(&str, &str, &str); 4] = [
    ("TUMBLE", "INTERVAL '1' DAY", "d, d + INTERVAL 1 DAY WHERE n = 0"),
    ("TUMBLE", "INTERVAL '20' MINUTE", "m, m + INTERVAL 20 MINUTE WHERE n = 0"),
    ("HOP", "INTERVAL '1' DAY, INTERVAL '2' DAY", "d - to_days(n), d + to_days(2 - n) WHERE n < 2"),
    ("CUMULATE", "INTERVAL '6' HOUR, INTERVAL '1' DAY", "d, d + to_hours(6 * n + 6) e WHERE e > l"),
];

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn local_times_and_their_windows_equal_those_of_duckdb() -> Checked<()> {
    let Some(mut duckdb) = DuckDb::start() else { return Ok(()) };
    for (seed, (zone, change)) in (0..).zip(CHANGES) {
        let dice = Dice::new(seed);
        let times = (-130..130).map(|n| change * 1000 + n * QUARTER_HOUR - dice.between(0, 1));
        let mut times: Vec<_> = times.collect();
        // Every other log is out of order, by less than its watermark waits.
        let delay = (seed % 2) as i64;
        times.sort_by_cached_key(|time| time + delay * dice.between(0, 3) * QUARTER_HOUR);
        let event = |ts| ("t".to_owned(), 0, json!({"ts": ts, "zone": zone}).to_string());
        let source = format!(
            "CREATE SOURCE t (zone STRING, ts TIMESTAMP(3),
             WATERMARK FOR ts AS ts - INTERVAL '{delay}' HOUR) FROM STREAM 't'"
        );
        let log = Log::new(&source, times.iter().map(event).collect());
        duckdb.run(&format!(
            "CREATE OR REPLACE TABLE t AS SELECT epoch_ms(unnest({times:?})) ts,
             timezone('{zone}', timezone('UTC', ts)) l, date_trunc('day', l)::TIMESTAMP d,
             time_bucket(INTERVAL 20 MINUTE, l) m"
        ))?;
        let mut check = |ours: &str, theirs: &str| {
            same_rows(&format!("{zone}: {ours}"), &log.folded_changes(ours)?, &duckdb.run(theirs)?)
        };
        check(
            "SELECT ts, ts AT TIME ZONE zone, CONVERT_TZ(ts, zone, 'UTC') FROM t",
            &format!("SELECT ts, l, timezone('UTC', timezone('{zone}', ts)) FROM t"),
        )?;
        for (function, intervals, bounds) in WINDOWS {
            let ours =
                format!("{function}(TABLE t, DESCRIPTOR(ts), {intervals}, ZONE => '{zone}')");
            let rows = bounds.replace("WHERE", "FROM t, range(4) r(n) WHERE");
            let theirs = format!("(SELECT ts, {rows}) w(ts, window_start, window_end)");
            for query in [
                "SELECT ts, window_start, window_end FROM @",
                "SELECT window_start, window_end, COUNT(*), MIN(ts), MAX(ts) FROM @
                 GROUP BY window_start, window_end",
            ] {
                check(&query.replace('@', &ours), &query.replace('@', &theirs))?;
            }
        }
    }
    Ok(())
}
