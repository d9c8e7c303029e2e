//! Steps, failures that leave with their cause, and the watermarks of partitions.

use super::Store;
use crate::{Catalog, ChangeKind, Engine, Event, Limits, Partition, Pushed, Query, RunError};

struct Run {
    query: Query,
    engine: Engine,
    store: Store,
    partitions: Vec<Partition>,
    position: u64,
}

impl Run {
    fn new(sql: &str) -> Self {
        let mut catalog = Catalog::default();
        for source in [
            "t (id INT, v INT, PRIMARY KEY (id)) FROM STREAM 't' WITH ('format' = 'upsert')",
            "d (id INT, v DOUBLE, PRIMARY KEY (id)) FROM STREAM 't' WITH ('format' = 'upsert')",
            "plain (id INT, v INT) FROM STREAM 't'",
            "topic (ts TIMESTAMP(3), WATERMARK FOR ts AS ts) FROM STREAM 'p'",
            "prefixed (ts TIMESTAMP(3), WATERMARK FOR ts AS ts) FROM STREAM PREFIX 'p:'",
            "idle (ts TIMESTAMP(3), WATERMARK FOR ts AS ts) FROM STREAM 'p' WITH ('idle-timeout' = '1 s')",
        ] {
            catalog.define(&format!("CREATE SOURCE {source}")).expect(source);
        }
        let query = catalog.query(sql).expect(sql);
        let store = Store::default();
        Self {
            engine: store.open(Engine::new(&query, Limits::default())),
            store,
            query,
            partitions: Vec::new(),
            position: 0,
        }
    }

    fn restore(&mut self) {
        self.store.save(&mut self.engine);
        self.engine = self.store.open(Engine::new(&self.query, Limits::default()));
        self.engine.set_partitions(&self.partitions);
    }

    /// The changes of one step with these values of `id` and `v`.
    fn step(&mut self, rows: &[(i32, f64)]) -> Result<String, RunError> {
        self.engine.begin_step();
        for (id, v) in rows {
            self.position += 1;
            let data = format!(r#"{{"id": {id}, "v": {v}}}"#);
            self.engine.push(&Event {
                stream: "t",
                position: self.position,
                data: data.as_bytes(),
                ..Event::default()
            })?;
        }
        self.engine.end_step()?;
        Ok(self.changes())
    }

    fn changes(&mut self) -> String {
        let mut changes = Vec::new();
        while let Some(change) = self.engine.pop() {
            let kind = match change.kind {
                ChangeKind::Insert => "+I",
                ChangeKind::UpdateBefore => "-U",
                ChangeKind::UpdateAfter => "+U",
                ChangeKind::Delete => "-D",
            };
            let cells = change
                .row
                .iter()
                .zip(self.query.columns())
                .map(|(value, of)| value.to_text(&of.ty));
            changes.push(format!("{kind}[{}]", Vec::from_iter(cells).join(",")));
        }
        changes.join(" ")
    }

    fn add_partition(&mut self, created_after: u64) {
        let stream = format!("p:{}", self.partitions.len());
        self.partitions.push(Partition { topic: "p".into(), stream, created_after });
    }

    /// Pushes a record to a restored engine, and returns the watermark.
    fn produce(&mut self, stream: &str, time: i64, record_time: i64) -> Option<i64> {
        self.restore();
        self.position += 1;
        let data = format!(r#"{{"ts": {time}}}"#);
        let event = Event {
            stream,
            topic: Some("p"),
            position: self.position,
            record_time,
            data: data.as_bytes(),
            ..Event::default()
        };
        assert_eq!(self.engine.push(&event), Ok(Pushed::Accepted));
        self.engine.watermark()
    }
}

#[test]
fn a_step_publishes_only_its_net_changes() {
    let mut run =
        Run::new("SELECT id, SUM(v) FROM plain GROUP BY id HAVING SUM(v) <> 0 EMIT CHANGES");
    assert_eq!(run.step(&[(1, -5.), (1, 5.)]).unwrap(), "");
    assert_eq!(run.step(&[(1, 1.), (2, 1.), (1, 1.)]).unwrap(), "+I[1,2] +I[2,1]");
    assert_eq!(
        run.step(&[(1, -2.), (2, 4.), (1, 7.), (2, -5.)]).unwrap(),
        "-U[1,2] +U[1,7] -D[2,1]"
    );
    assert_eq!(run.engine.counts().rows, 5);
}

#[test]
fn a_failure_in_a_view_is_null_and_leaves_with_its_cause() {
    let most = f64::from(i32::MAX);
    for (value, bad, good) in [("30 / SUM(v)", -5., "5"), ("SUM(v)", most, "6")] {
        let mut run =
            Run::new(&format!("CREATE MATERIALIZED VIEW m AS SELECT {value} AS r FROM t"));
        assert_eq!(run.step(&[(1, 5.), (2, bad)]).unwrap(), "+I[NULL]");
        run.restore();
        assert_eq!(run.engine.failures(), 1);
        assert_eq!(run.step(&[(2, 1.)]).unwrap(), format!("-U[NULL] +U[{good}]"));
        assert_eq!(run.engine.failures(), 0);
    }
}

#[test]
fn a_query_that_ends_fails_only_for_rows_that_are_still_there() {
    for sql in
        ["SELECT 10 / v FROM t", "SELECT SUM(10 / v) FROM t", "SELECT 5 FROM t WHERE 10 / v > 0"]
    {
        let mut run = Run::new(sql);
        run.step(&[(1, 0.)]).unwrap();
        run.step(&[(1, 2.)]).unwrap();
        run.engine.finish().expect(sql);
        assert_eq!(run.changes(), "+I[5]");

        let mut run = Run::new(sql);
        run.step(&[(1, 0.), (2, 0.), (1, 2.)]).unwrap();
        assert_eq!(run.engine.finish().unwrap_err().to_string(), "at position 2: division by zero");
        assert_eq!(run.changes(), "");
    }
}

#[test]
fn a_failure_expires_with_its_row() {
    let recent = "SELECT v FROM plain WHERE record_time > NOW() - INTERVAL '2' SECOND";
    for select in
        [format!("{recent} AND 6 / v > 1"), format!("SELECT v FROM ({recent}) WHERE 6 / v > 1")]
    {
        let mut run = Run::new(&format!("CREATE MATERIALIZED VIEW m AS {select}"));
        run.step(&[(1, 0.)]).unwrap();
        assert_eq!(run.engine.failures(), 1);
        run.engine.advance(2_000).unwrap();
        assert_eq!(run.engine.failures(), 0, "{select}");
    }
}

#[test]
fn aggregates_of_doubles_keep_no_trace_of_a_retracted_row() {
    let mut run =
        Run::new("CREATE MATERIALIZED VIEW m AS SELECT SUM(v), AVG(v), VAR_POP(v) FROM d");
    run.step(&[(1, 0.1), (2, 0.2), (3, 1e300)]).unwrap();
    run.restore();
    let changes = run.step(&[(1, 0.), (2, 0.), (3, 0.)]).unwrap();
    assert!(changes.ends_with("+U[0.0,0.0,0.0]") && run.engine.failures() == 0, "{changes}");
}

fn windows(source: &str) -> Run {
    let mut run = Run::new(&format!(
        "SELECT COUNT(*) FROM TUMBLE(TABLE {source}, DESCRIPTOR(ts), INTERVAL '1' SECOND) \
         GROUP BY window_start, window_end EMIT CHANGES"
    ));
    run.add_partition(0);
    run.add_partition(0);
    run
}

#[test]
fn the_slowest_partition_gives_the_watermark_and_a_new_one_never_moves_it_back() {
    for source in ["topic", "prefixed"] {
        let mut run = windows(source);
        run.add_partition(2);
        assert_eq!(run.produce("p:0", 9_000, 0), None);
        assert_eq!(run.produce("p:1", 2_500, 60_000), Some(2_500));
        assert_eq!(run.produce("p:1", 8_000, 60_000), Some(2_500));
        assert_eq!(
            (run.engine.has_open_windows(), run.engine.slowest_partition()),
            (true, Some("p:2".into()))
        );
        assert_eq!(run.produce("p:2", 2_100, 60_000), Some(2_500));
        assert_eq!(run.produce("p:2", 9_000, 60_000), Some(8_000));
        assert_eq!(run.changes(), "+I[2]");
        // The topic is created again, so its partitions have no time yet.
        run.partitions.iter_mut().for_each(|partition| partition.created_after = 5);
        assert_eq!(run.produce("p:1", 20_000, 60_000), Some(8_000));
    }
}

#[test]
fn a_quiet_partition_stops_counting_after_the_idle_timeout() {
    let mut run = windows("idle");
    assert_eq!(run.produce("p:0", 1_000, 5_000), None);
    assert_eq!(run.produce("p:0", 2_000, 5_900), None);
    assert_eq!(run.produce("p:0", 3_000, 6_000), Some(3_000));
    assert_eq!(run.produce("p:1", 4_000, 6_100), Some(3_000));
    assert_eq!(run.produce("p:0", 9_000, 6_200), Some(4_000));
}

#[test]
fn json_in_the_frame_of_a_registry_is_read_and_other_encodings_are_named() {
    for source in ["plain", "t"] {
        let mut run = Run::new(&format!("SELECT v, data FROM {source} EMIT CHANGES"));
        let event = |data| Event { stream: "t", data, ..Event::default() };
        run.engine.push(&event(b"\0\0\0\0\xff{\"id\":1,\"v\":7}")).unwrap();
        assert_eq!(run.changes(), r#"+I[7,{"id":1,"v":7}]"#);
        let error = run.engine.push(&event(b"\0\0\0\0\x01\x06tea\x02")).unwrap_err();
        assert!(error.to_string().contains("Avro or Protobuf"), "{error}");
    }
}
