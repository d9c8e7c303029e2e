//! A producer and a consumer, each on a thread of its own, and the channel between them: what its
//! capacity does to the speed of two that are equally fast, and to a consumer whose work comes at
//! random, a little less or a little more than it can do.
//!
//! Within one runtime the scheduler may put both on one worker, and then its choice is measured and
//! not the channel.

use std::{
    hint::spin_loop,
    thread,
    time::{Duration, Instant},
};

use hdrhistogram::Histogram;
use quorate_types::Rng;
use tokio::{runtime::Builder, sync::mpsc};

use crate::{
    options::Options,
    plot::{self, Chart, Curve},
    rounds::median,
    work::{Work, exponential, histogram},
};

const CAPACITIES: [usize; 11] = [1, 2, 4, 8, 16, 32, 64, 128, 256, 1024, 4096];

/// Of the work on each side, in microseconds.
const WORKS: [f64; 4] = [0.0, 1.0, 10.0, 100.0];

/// What the consumer does with a message that comes at random, in microseconds.
const SERVICE: f64 = 20.0;

/// How much of what it can do comes to it.
const LOADS: [f64; 2] = [0.8, 1.2];

/// How long a run takes, about.
const RUN: Duration = Duration::from_millis(300);

/// Long enough for the surplus to fill the largest channel.
const RUN_AT_RANDOM: Duration = Duration::from_secs(1);

/// What came of one run.
struct Run {
    per_second: f64,
    /// Of what was to be sent, in percent.
    refused: f64,
    /// In microseconds.
    waited_p50: f64,
    waited_p99: f64,
}

impl Run {
    fn of(waited: &Histogram<u64>, elapsed: Duration, refused: u64) -> Self {
        let micros = |quantile| waited.value_at_quantile(quantile) as f64 / 1e3;
        Self {
            per_second: waited.len() as f64 / elapsed.as_secs_f64(),
            refused: 100.0 * refused as f64 / (waited.len() + refused) as f64,
            waited_p50: micros(0.5),
            waited_p99: micros(0.99),
        }
    }
}

/// The medians of a table's column, by capacity.
fn column(options: &Options, run: impl Fn(usize) -> Run) -> Vec<(usize, Run)> {
    let of = |capacity| {
        let runs: Vec<_> = (0..options.rounds).map(|_| run(capacity)).collect();
        let of = |figure: fn(&Run) -> f64| median(runs.iter().map(figure));
        let run = Run {
            per_second: of(|run| run.per_second),
            refused: of(|run| run.refused),
            waited_p50: of(|run| run.waited_p50),
            waited_p99: of(|run| run.waited_p99),
        };
        (capacity, run)
    };
    CAPACITIES.into_iter().map(of).collect()
}

fn print(heads: &[String], cells: &[Vec<String>]) {
    println!("| capacity | {} |", heads.join(" | "));
    println!("|--:|{}", "--:|".repeat(heads.len()));
    for (row, capacity) in CAPACITIES.iter().enumerate() {
        let row: Vec<_> = cells.iter().map(|column| &*column[row]).collect();
        println!("| {capacity} | {} |", row.join(" | "));
    }
}

fn curve(name: String, column: &[(usize, Run)], figure: fn(&Run) -> f64) -> Curve {
    let points = column.iter().map(|(capacity, run)| (*capacity as f64, figure(run))).collect();
    Curve { name, points }
}

pub(crate) fn measure(options: &Options, work: Work) {
    equally_fast(options, work);
    at_random(options, work);
}

fn equally_fast(options: &Options, work: Work) {
    println!("\nChannel between two that work equally long on each message:\n");
    let (mut cells, mut rates, mut waits) = (Vec::new(), Vec::new(), Vec::new());
    for micros in WORKS {
        let column = column(options, |capacity| steady(capacity, micros, work));
        let best = column.iter().map(|(_, run)| run.per_second).fold(0.0, f64::max);
        let name = format!("{micros} µs");
        let cell = |(_, run): &(usize, Run)| {
            let Run { per_second, waited_p50, waited_p99, .. } = run;
            format!("{:.0}k/s, {waited_p50:.0}/{waited_p99:.0} µs", per_second / 1e3)
        };
        cells.push(column.iter().map(cell).collect());
        let mut rate = curve(name.clone(), &column, |run| run.per_second);
        rate.points.iter_mut().for_each(|point| point.1 *= 100.0 / best);
        rates.push(rate);
        waits.push(curve(name, &column, |run| run.waited_p99.max(0.1)));
    }
    print(&WORKS.map(|micros| format!("{micros} µs")), &cells);
    options.plot("channel-even", || {
        let rates = panel("Throughput", "% of the best", false, rates);
        let waits = panel("Time in the channel, p99", "µs", true, waits);
        plot::draw("Between two that are equally fast", "capacity", &[rates, waits])
    });
}

fn at_random(options: &Options, work: Work) {
    println!("\nMessages at random to a consumer that takes {SERVICE} µs for each:\n");
    let (mut heads, mut cells) = (Vec::new(), Vec::new());
    let (mut refused, mut waits) = (Vec::new(), Vec::new());
    for load in LOADS {
        let column = column(options, |capacity| offered(capacity, load, work));
        let name = format!("{:.0} % of what it can do", load * 100.0);
        let cell = |(_, run): &(usize, Run)| {
            let Run { refused, waited_p50, waited_p99, .. } = run;
            format!("{refused:.1} % refused, {waited_p50:.0}/{waited_p99:.0} µs")
        };
        cells.push(column.iter().map(cell).collect());
        heads.push(name.clone());
        refused.push(curve(name.clone(), &column, |run| run.refused));
        waits.push(curve(name, &column, |run| run.waited_p99.max(0.1)));
    }
    print(&heads, &cells);
    options.plot("channel-load", || {
        let refused = panel("Refused, the channel being full", "%", false, refused);
        let waits = panel("Time in the channel, p99", "µs", true, waits);
        plot::draw("Messages that come at random", "capacity", &[refused, waits])
    });
}

fn panel(title: &str, unit: &'static str, logarithmic: bool, curves: Vec<Curve>) -> Chart {
    Chart { title: title.to_owned(), unit, logarithmic, curves }
}

/// The producer sends as fast as it works and the channel lets it.
fn steady(capacity: usize, micros: f64, work: Work) -> Run {
    let (sender, receiver) = mpsc::channel(capacity);
    let producer = async move {
        let begun = Instant::now();
        while begun.elapsed() < RUN {
            work.run(micros);
            sender.send(Instant::now()).await.expect("it is received");
        }
        0
    };
    run(producer, consume(receiver, micros, work))
}

/// Messages arrive at a fixed rate, and are rejected if the channel is full.
fn offered(capacity: usize, load: f64, work: Work) -> Run {
    let (sender, receiver) = mpsc::channel(capacity);
    let producer = async move {
        let (mut rng, mut refused) = (Rng::new(1), 0);
        let (begun, mut due) = (Instant::now(), 0.0);
        while due < RUN_AT_RANDOM.as_secs_f64() * 1e6 {
            due += exponential(&mut rng, SERVICE / load);
            while begun.elapsed().as_secs_f64() * 1e6 < due {
                spin_loop();
            }
            refused += u64::from(sender.try_send(Instant::now()).is_err());
        }
        refused
    };
    run(producer, consume(receiver, SERVICE, work))
}

/// Works on what comes, and tells how long it had waited.
async fn consume(mut receiver: mpsc::Receiver<Instant>, micros: f64, work: Work) -> Histogram<u64> {
    let mut waited = histogram();
    while let Some(sent) = receiver.recv().await {
        waited.saturating_record(sent.elapsed().as_nanos() as u64);
        work.run(micros);
    }
    waited
}

fn run(
    producer: impl Future<Output = u64> + Send,
    consumer: impl Future<Output = Histogram<u64>> + Send,
) -> Run {
    fn alone<R>(task: impl Future<Output = R>) -> R {
        Builder::new_current_thread().build().expect("it starts").block_on(task)
    }
    let begun = Instant::now();
    let (refused, waited) = thread::scope(|scope| {
        let producer = scope.spawn(|| alone(producer));
        let waited = alone(consumer);
        (producer.join().expect("it does not panic"), waited)
    });
    Run::of(&waited, begun.elapsed(), refused)
}
