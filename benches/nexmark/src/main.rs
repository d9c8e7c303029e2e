//! Runs the Nexmark queries on Quorate's engine and on Apache Flink, over the same JSON events, and
//! prints events per second of processor time. The README describes the method.

use std::error::Error;
use std::hint::black_box;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::process::{Child, Command, Stdio};

use clap::Parser;
use nexmark::EventGenerator;
use nexmark::config::NexmarkConfig;
use nexmark::event::Event as Generated;
use quorate_sql::{Catalog, Engine, Event, Limits, Type, Value, split};
use rustix::time::{ClockId, clock_gettime};
use serde_json::json;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const SOURCES: &str = include_str!("../sources.sql");

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Runs the Nexmark queries on Quorate's SQL engine and on Apache Flink.
#[derive(Parser)]
struct Options {
    /// Events for each query, 10,000 a second of event time; the first third only warms up
    #[arg(long, default_value_t = 1_500_000, value_parser = clap::value_parser!(u32).range(10_000..))]
    events: u32,
    /// The numbers of the queries, with commas [default: all]
    #[arg(long, value_delimiter = ',', value_parser = queries().map(|query| query.0).collect::<Vec<_>>())]
    queries: Vec<String>,
    /// Run only this engine
    #[arg(long, value_parser = ["quorate", "flink"])]
    only: Option<String>,
    /// The size of Flink's heap
    #[arg(long, default_value = "8g")]
    heap: String,
}

#[derive(Clone, Copy, Debug, Default)]
struct Run {
    /// Processor time after the warm-up.
    seconds: f64,
    /// The number of rows after all changes.
    rows: i64,
    /// The sum of their BIGINT columns.
    checksum: i64,
}

fn main() -> Result<()> {
    let options = Options::parse();
    let events = generate(options.events as usize);
    let warm_up = events.len() / 3;
    let runs = |engine| options.only.as_ref().is_none_or(|only| only == engine);
    let mut flink =
        runs("flink").then(|| Flink::start(&events, warm_up, &options.heap)).transpose()?;
    println!(
        "| events/s per core | Quorate | Flink | Flink, mini-batch | ratio | target | final rows |"
    );
    println!("|---|--:|--:|--:|--:|---|--:|");
    for (number, title, sql) in queries() {
        if !options.queries.is_empty() && !options.queries.iter().any(|chosen| chosen == number) {
            continue;
        }
        let theirs = flink.as_mut().map(|flink| flink.run(sql)).transpose()?;
        let ours = runs("quorate").then(|| run(sql, &events, warm_up)).transpose()?;
        let all = [ours, theirs.map(|runs| runs[0]), theirs.map(|runs| runs[1])];
        let first = all.iter().flatten().next().expect("one engine has run");
        let differs = |run: &Run| (run.rows, run.checksum) != (first.rows, first.checksum);
        // Flink's windows of processing time depend on its speed.
        if !sql.contains("PROCTIME") && all.iter().flatten().any(differs) {
            return Err(format!("the results of q{number} differ: {all:?}").into());
        }
        let rate = |run: Run| format!("{:.0}", (events.len() - warm_up) as f64 / run.seconds);
        let rates = all.map(|run| run.map(rate).unwrap_or_default()).join(" | ");
        let verdict = ours.zip(theirs).map_or(" | ".to_owned(), |(ours, [plain, batched])| {
            let ratio = plain.seconds.min(batched.seconds) / ours.seconds;
            let target = if sql.contains(" JOIN ") { 2.0 } else { 5.0 };
            format!("{ratio:.2} | {target}, {}", if ratio >= target { "met" } else { "missed" })
        });
        println!("| q{number} {title} | {rates} | {verdict} | {} |", first.rows);
    }
    Ok(())
}

/// The number, title and text of each query.
fn queries() -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    include_str!("../queries.sql").split("-- ").skip(1).map(|query| {
        let (number, rest) = query.split_once(' ').expect("a title follows the number");
        let (title, sql) = rest.split_once('\n').expect("the text follows the title");
        (number, title, sql.trim_end_matches([';', '\n']))
    })
}

/// The time and the JSON data of each event.
fn generate(count: usize) -> Vec<(i64, String)> {
    let config = NexmarkConfig { base_time: 1_700_000_000_000, ..NexmarkConfig::default() };
    let events = EventGenerator::new(config).take(count).map(|event| {
        let (kind, name, mut fields) = match &event {
            Generated::Person(person) => (0, "person", json!(person)),
            Generated::Auction(auction) => (1, "auction", json!(auction)),
            Generated::Bid(bid) => (2, "bid", json!(bid)),
        };
        for field in ["date_time", "expires"] {
            if let Some(time) = fields[field].as_i64() {
                fields[field] = Value::Int(time).to_text(&Type::Timestamp).into();
            }
        }
        (event.timestamp() as i64, format!(r#"{{"kind":{kind},"{name}":{fields}}}"#))
    });
    events.collect()
}

fn processor_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

fn run(sql: &str, events: &[(i64, String)], warm_up: usize) -> Result<Run> {
    let mut catalog = Catalog::default();
    split(SOURCES).iter().try_for_each(|piece| catalog.define(piece.text))?;
    let query = catalog.query(&format!("{sql} EMIT CHANGES"))?;
    let mut engine = Engine::new(&query, Limits { memory_bytes: 8 << 30 });
    let mut result = Run::default();
    let mut drain = |engine: &mut Engine| {
        while let Some(change) = black_box(engine.pop()) {
            let sign = if change.kind.adds() { 1 } else { -1 };
            result.rows += sign;
            for (value, column) in change.row.iter().zip(query.columns()) {
                if let (Value::Int(number), Type::BigInt) = (value, &column.ty) {
                    result.checksum += sign * number;
                }
            }
        }
    };
    let mut start = 0.0;
    for (index, (time, data)) in events.iter().enumerate() {
        if index == warm_up {
            start = processor_seconds();
        }
        engine.push(&Event {
            stream: "nexmark",
            position: index as u64 + 1,
            record_time: *time,
            data: data.as_bytes(),
            ..Event::default()
        })?;
        drain(&mut engine);
    }
    engine.finish()?;
    drain(&mut engine);
    Ok(Run { seconds: processor_seconds() - start, ..result })
}

/// One JVM for all queries; `Nexmark.java` describes its input and output.
struct Flink(Child);

impl Flink {
    fn start(events: &[(i64, String)], warm_up: usize, heap: &str) -> Result<Self> {
        let child =
            Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/oracles/flink/run"))
                .args([format!("-Xms{heap}"), format!("-Xmx{heap}")])
                .args(["-XX:+AlwaysPreTouch", "-XX:-UseDynamicNumberOfCompilerThreads"])
                .args(["Nexmark", SOURCES, &warm_up.to_string()])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()?;
        let mut flink = Self(child);
        flink.send(events.iter().map(|event| event.1.as_str()).chain([""]))?;
        // The first jobs of a JVM are slower.
        flink.run("SELECT * FROM bids")?;
        Ok(flink)
    }

    fn send<'a>(&mut self, lines: impl IntoIterator<Item = &'a str>) -> Result<()> {
        let mut input = BufWriter::new(self.0.stdin.as_mut().expect("it is piped"));
        lines.into_iter().try_for_each(|line| writeln!(input, "{line}"))?;
        Ok(input.flush()?)
    }

    /// Runs a query without and with mini-batches.
    fn run(&mut self, sql: &str) -> Result<[Run; 2]> {
        self.send([sql.replace('\n', " ").as_str()])?;
        let mut line = String::new();
        BufReader::new(self.0.stdout.as_mut().expect("it is piped")).read_line(&mut line)?;
        let mut words = line.split_whitespace();
        let mut word = || words.next().ok_or("Flink gave no result; see its messages above");
        let mut parse = || -> Result<Run> {
            Ok(Run {
                seconds: word()?.parse()?,
                rows: word()?.parse()?,
                checksum: word()?.parse()?,
            })
        };
        Ok([parse()?, parse()?])
    }
}

impl Drop for Flink {
    fn drop(&mut self) {
        // This closes the input, which ends the JVM.
        let _ = self.0.wait();
    }
}
