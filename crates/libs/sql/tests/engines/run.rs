//! Runs a query on our engine in ways that must agree: for its final rows, also in passes, for its changes, and
//! for its changes while the engine repeatedly loses its cache, or is replaced by a new one.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

use quorate_sql::{
    Backend, Catalog, Change, ChangeKind, Engine, Event, Limits, MemoryBackend, Pass, Query, Row,
    RunError, Type, Value, split,
};
use quorate_types::Rng;

pub(crate) type Checked<T> = Result<T, Box<dyn Error>>;

/// Rows whose values are written as in the files of Flink's results.
pub(crate) type Table = Vec<Vec<String>>;

/// Sources and their events.
pub(crate) struct Log {
    pub(crate) catalog: Catalog,
    /// The stream, the record time and the data of each event.
    pub(crate) events: Vec<(String, i64, String)>,
}

impl Log {
    pub(crate) fn new(sources: &str, events: Vec<(String, i64, String)>) -> Self {
        let mut catalog = Catalog::default();
        for piece in split(sources) {
            catalog.define(piece.text).expect("the source is valid");
        }
        Self { catalog, events }
    }

    /// The result of a SELECT without EMIT CHANGES.
    pub(crate) fn final_rows(&self, sql: &str) -> Checked<Table> {
        let query = self.catalog.query(sql)?;
        let changes = self.changes(&query, sql)?;
        let rows = fold(&query, &changes)?;
        let mut passes = query.passes();
        for _ in 0..passes.len().min(2) {
            same_rows("in passes", &fold(&query, &self.run_passes(&query, &passes)?)?, &rows)?;
            passes.reverse();
        }
        Ok(changes.iter().map(|change| cells(&query, &change.row)).collect())
    }

    /// Reads the inputs one after another, as a node does.
    fn run_passes(&self, query: &Query, passes: &[Pass]) -> Result<Vec<Change<Row>>, RunError> {
        let mut engine = Engine::new(query, Limits::default());
        for pass in passes {
            engine.begin_pass(&pass.selections, &[])?;
            for (position, (stream, time, data)) in (1..).zip(&self.events) {
                if pass.positions.contains(&(position as i64)) && pass.record_times.contains(time) {
                    let (record_time, data) = (*time, data.as_bytes());
                    engine.push(&Event {
                        stream,
                        position,
                        record_time,
                        data,
                        ..Event::default()
                    })?;
                }
            }
        }
        engine.finish()?;
        Ok(std::iter::from_fn(|| engine.pop()).collect())
    }

    /// The rows that remain after all changes of a SELECT with EMIT CHANGES.
    pub(crate) fn folded_changes(&self, sql: &str) -> Checked<Table> {
        let query = self.catalog.query(&format!("{sql} EMIT CHANGES"))?;
        fold(&query, &self.changes(&query, sql)?)
    }

    /// The changes of a query, which are the same with restores.
    fn changes(&self, query: &Query, sql: &str) -> Checked<Vec<Change<Row>>> {
        let changes = self.run(query, None)?;
        let restored = self.run(query, Some(Rng::new(0).stream(sql)))?;
        let length = changes.len().max(restored.len());
        if let Some(at) = (0..length).find(|&at| changes.get(at) != restored.get(at)) {
            let (plain, restored) = (changes.get(at), restored.get(at));
            return Err(format!("change {at} is {plain:?}, but {restored:?} with restores").into());
        }
        Ok(changes)
    }

    fn run(&self, query: &Query, mut crashes: Option<Rng>) -> Result<Vec<Change<Row>>, RunError> {
        let mut engine = Engine::new(query, Limits::default());
        let rows = Arc::new(MemoryBackend::default());
        let backend: Arc<dyn Backend> = rows.clone();
        if crashes.is_some() {
            engine.attach(&backend)?;
        }
        let mut changes = Vec::new();
        engine.advance(i64::MIN)?;
        for (position, (stream, time, data)) in (1..).zip(&self.events) {
            let data = data.as_bytes();
            engine.push(&Event {
                stream,
                position,
                record_time: *time,
                data,
                ..Event::default()
            })?;
            changes.extend(std::iter::from_fn(|| engine.pop()));
            if let Some(rng) = &mut crashes
                && rng.below(5) == 0
            {
                rows.apply(engine.flush());
                engine.evict(rng.below(4_000) as usize);
                if rng.below(3) == 0 {
                    let before = (engine.counts(), engine.watermark());
                    engine = Engine::new(query, Limits::default());
                    engine.attach(&backend)?;
                    assert_eq!((engine.counts(), engine.watermark()), before);
                }
            }
        }
        engine.finish()?;
        changes.extend(std::iter::from_fn(|| engine.pop()));
        Ok(changes)
    }
}

pub(crate) fn fold(query: &Query, changes: &[Change<Row>]) -> Checked<Table> {
    let mut rows = BTreeMap::<_, usize>::new();
    for change in changes {
        if change.kind != ChangeKind::Insert && !query.is_updating() {
            return Err(format!("{change:?} from a query that promises only inserts").into());
        }
        let count = rows.entry(cells(query, &change.row)).or_default();
        *count = match change.kind {
            ChangeKind::Insert | ChangeKind::UpdateAfter => *count + 1,
            _ => {
                count.checked_sub(1).ok_or_else(|| format!("{change:?} retracts an absent row"))?
            }
        };
    }
    Ok(rows.into_iter().flat_map(|(row, count)| vec![row; count]).collect())
}

fn cells(query: &Query, row: &Row) -> Vec<String> {
    assert_eq!(row.len(), query.columns().len());
    let cell = |(value, ty): (&Value, &Type)| match (value, ty) {
        (Value::Null, _) => "null".to_owned(),
        (Value::Bool(value), _) => value.to_string(),
        (Value::String(text), _) => format!("'{text}'"),
        (_, Type::Timestamp) => value.to_text(ty).replace("2024-03-01 00:", "").replace(".000", ""),
        _ => value.to_text(ty),
    };
    row.iter().zip(query.columns().iter().map(|column| &column.ty)).map(cell).collect()
}

/// Rounds the numbers in some columns to 14 digits, and writes them in one notation.
pub(crate) fn rounded(mut table: Table, in_column: impl Fn(usize) -> bool) -> Table {
    for (column, cell) in table.iter_mut().flat_map(|row| row.iter_mut().enumerate()) {
        if let (true, Ok(number)) = (in_column(column), cell.parse::<f64>()) {
            let number: f64 = format!("{number:.13e}").parse().expect("it is a number");
            *cell = (number + 0.0).to_string();
        }
    }
    table
}

/// Checks that both tables have the same rows equally often.
pub(crate) fn same_rows(what: &str, ours: &Table, theirs: &Table) -> Checked<()> {
    let mut surplus = BTreeMap::<_, i64>::new();
    for (table, sign) in [(ours, 1), (theirs, -1)] {
        table.iter().for_each(|row| *surplus.entry(row).or_default() += sign);
    }
    let lines: String = (surplus.iter().filter(|(_, count)| **count != 0).take(10))
        .map(|(row, count)| format!("\n  {count:+}: {}", row.join(" | ")))
        .collect();
    if lines.is_empty() { Ok(()) } else { Err(format!("{what} (+ ours, - theirs):{lines}").into()) }
}

/// Fails with the shortest of the failures, if there are any.
pub(crate) fn report(mut failures: Vec<String>) {
    let count = failures.len();
    failures.sort_by_key(String::len);
    failures.truncate(12);
    assert!(count == 0, "{count} queries failed:\n\n{}", failures.join("\n\n"));
}
