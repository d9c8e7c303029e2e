//! `quorate sim`: runs many seeds on all processors, replays one seed or plan, and shrinks plans.

use std::{
    cell::Cell,
    fmt::Display,
    io::{IsTerminal as _, Write as _},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use clap::{
    Args, Subcommand,
    builder::{PossibleValue, PossibleValuesParser},
};

use crate::cli::{
    Error,
    common::{Input, Output, file},
    output,
};
use quorate_sim::{
    BUGS, Counts, Report,
    plan::{Plan, draw},
    run, scene,
    shrink::{Progress, shrink},
};

/// How many steps before a failure are printed.
const LAST_STEPS: usize = 40;
/// After this many failed seeds a run stops.
const FAILURES_MAX: usize = 5;

/// Flags of `sim`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(
    after_help = "Examples:\n  quorate sim --seeds 1000\n  quorate sim --seed 42 --trace\n  quorate sim --seed 42 --save-plan plan.jsonl\n  quorate sim --plan plan.jsonl --history history.jsonl\n  quorate sim --seed 0 --bug vote-not-persisted --scene scene.jsonl\n  quorate sim shrink plan.jsonl"
)]
pub struct SimArgs {
    #[command(subcommand)]
    command: Option<SimCommand>,
    /// Number of seeds to run
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["seed", "plan"])]
    seeds: Option<u64>,
    /// First seed of --seeds
    #[arg(long, value_name = "SEED", default_value_t = 0)]
    first: u64,
    /// Number of parallel runs [default: one per processor]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..=1_024))]
    jobs: Option<u64>,
    /// Stop after this many seconds
    #[arg(long, value_name = "SECONDS")]
    seconds: Option<u64>,
    /// Run one seed
    #[arg(long, conflicts_with = "plan")]
    seed: Option<u64>,
    /// Run the plan in this file; - reads standard input
    #[arg(long, value_name = "FILE")]
    plan: Option<Input>,
    /// Print every step of a single run
    #[arg(long, conflicts_with = "seeds")]
    trace: bool,
    /// Save the plan of --seed to this file; - is standard output
    #[arg(long, value_name = "FILE", requires = "seed")]
    save_plan: Option<Output>,
    /// Save the clients' history to this file, for `quorate check`; - is standard output
    #[arg(long, value_name = "FILE", conflicts_with = "seeds")]
    history: Option<Output>,
    /// Record the run in this file, which the web page can play; - is standard output
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seeds", "trace"])]
    scene: Option<Output>,
    /// Plant a bug in the simulated nodes [default: that of the plan]
    #[arg(long, value_name = "NAME", value_parser = bug_names())]
    bug: Option<String>,
}

fn bug_names() -> PossibleValuesParser {
    let bugs = BUGS.iter().map(|bug| PossibleValue::new(bug.name).help(bug.text));
    PossibleValuesParser::new(bugs.chain([PossibleValue::new("none")]))
}

#[derive(Debug, Subcommand)]
enum SimCommand {
    /// Reduce a failing plan to a smaller one that breaks the same rule
    Shrink(ShrinkArgs),
}

/// Flags of `sim shrink`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  quorate sim shrink plan.jsonl\n  quorate sim shrink plan.jsonl --out small.jsonl --runs 500"
)]
struct ShrinkArgs {
    /// The plan file; - reads standard input
    file: Input,
    /// File for the smaller plan; - is standard output [default: FILE with .min.jsonl, or - for -]
    #[arg(long, value_name = "FILE")]
    out: Option<Output>,
    /// Maximum number of runs
    #[arg(long, value_name = "COUNT", default_value_t = 2_000)]
    runs: u64,
}

thread_local! {
    /// Whether this thread runs a simulation, so that a panic is reported as a failure of the run.
    static SIMULATES: Cell<bool> = const { Cell::new(false) };
}

impl SimArgs {
    pub(crate) fn run(self) -> Result<u8, Error> {
        quiet_panics();
        file::reserve([&self.save_plan, &self.history, &self.scene].into_iter().flatten())?;
        match &self.command {
            Some(SimCommand::Shrink(args)) => args.run(),
            None => match (self.seeds, self.seed, &self.plan) {
                (Some(seeds), ..) => self.sweep(seeds),
                (None, Some(seed), _) => {
                    self.one(&self.with_bug(draw(seed)), &format!("--seed {seed}"))
                }
                (None, None, Some(file)) => {
                    let plan = self.with_bug(read_plan(file)?);
                    self.one(&plan, &format!("--plan {}", file.path().display()))
                }
                _ => Err(Error::Usage("pass one of --seeds, --seed and --plan".to_owned())),
            },
        }
    }

    fn with_bug(&self, mut plan: Plan) -> Plan {
        if let Some(bug) = &self.bug {
            plan.settings.bug = (bug != "none").then(|| bug.clone());
        }
        plan
    }

    /// The flags that repeat a run of this seed or plan.
    fn replay(&self, source: &str) -> String {
        self.bug.as_ref().map_or(source.to_owned(), |bug| format!("{source} --bug {bug}"))
    }

    fn one(&self, plan: &Plan, replay: &str) -> Result<u8, Error> {
        if let Some(file) = &self.save_plan {
            write_plan(plan, file)?;
        }
        let report = match &self.scene {
            Some(file) => record(plan, file)?,
            None => simulate(plan, self.trace),
        };
        if self.trace {
            report.trace.iter().try_for_each(say)?;
        }
        if let Some(file) = &self.history {
            let mut text = Vec::new();
            report.history.write(&mut text).map_err(|error| file.error(&error))?;
            file.write(text)?;
        }
        print_counts(&report.counts)?;
        if report.broken.is_some() {
            print_failure(plan, &report, &self.replay(replay))?;
            return Ok(1);
        }
        let seconds = report.simulated.as_secs_f64();
        say(format_args!("{seconds:.1} s simulated, every rule held"))?;
        Ok(0)
    }

    fn sweep(&self, seeds: u64) -> Result<u8, Error> {
        let jobs = match self.jobs {
            Some(jobs) => jobs,
            None => std::thread::available_parallelism().map_or(1, |n| n.get() as u64),
        };
        let sweep = Sweep::default();
        let began = now();
        let end = self.first.saturating_add(seeds);
        let next = AtomicU64::new(self.first);
        let late = || self.seconds.is_some_and(|most| began.elapsed().as_secs() >= most);
        std::thread::scope(|scope| {
            for _ in 0..jobs {
                scope.spawn(|| {
                    loop {
                        let seed = next.fetch_add(1, Ordering::Relaxed);
                        if seed >= end || late() || sweep.over.load(Ordering::Relaxed) {
                            return;
                        }
                        let plan = self.with_bug(draw(seed));
                        let report = simulate(&plan, false);
                        sweep.took(seed, &report, seeds, began);
                    }
                });
            }
        });
        let found = sweep.state.into_inner().unwrap_or_else(PoisonError::into_inner);
        if std::io::stderr().is_terminal() {
            output::say("");
        }
        print_counts(&found.counts)?;
        for &seed in &found.failed {
            let plan = self.with_bug(draw(seed));
            let report = simulate(&plan, true);
            print_failure(&plan, &report, &self.replay(&format!("--seed {seed}")))?;
        }
        let seconds = began.elapsed().as_secs_f64();
        say(format_args!(
            "{} seeds in {seconds:.1} s ({:.1}/s), {:.0} s simulated, {} failed",
            found.done,
            found.done as f64 / seconds,
            found.simulated,
            found.failed.len()
        ))?;
        Ok(u8::from(!found.failed.is_empty()))
    }
}

/// The results of a sweep so far.
#[derive(Default)]
struct Sweep {
    state: Mutex<Found>,
    over: AtomicBool,
}

#[derive(Default)]
struct Found {
    done: u64,
    simulated: f64,
    counts: Counts,
    failed: Vec<u64>,
}

impl Sweep {
    fn took(&self, seed: u64, report: &Report, seeds: u64, began: std::time::Instant) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.done += 1;
        state.simulated += report.simulated.as_secs_f64();
        state.counts.add(&report.counts);
        if let Some(broken) = &report.broken {
            state.failed.push(seed);
            output::say(&format!("seed {seed}: {broken}"));
            if state.failed.len() >= FAILURES_MAX {
                self.over.store(true, Ordering::Relaxed);
            }
        }
        if std::io::stderr().is_terminal() && state.done.is_multiple_of(50) {
            let rate = state.done as f64 / began.elapsed().as_secs_f64().max(0.001);
            output::say_over(&format!(
                "{} of {seeds} seeds, {rate:.1}/s, {} failed",
                state.done,
                state.failed.len()
            ));
        }
    }
}

impl ShrinkArgs {
    fn run(&self) -> Result<u8, Error> {
        let out = self.out.clone().unwrap_or_else(|| {
            if self.file.is_stdin() {
                "-".into()
            } else {
                self.file.path().with_extension("min.jsonl").into()
            }
        });
        file::reserve([&out])?;
        let plan = read_plan(&self.file)?;
        let Some(broken) = simulate(&plan, false).broken else {
            return Err(Error::failed(format!(
                "{}: every rule holds, there is nothing to shrink",
                self.file
            )));
        };
        say(format_args!("breaks {broken}"))?;
        let terminal = std::io::stderr().is_terminal();
        let mut on_progress = |progress: Progress| {
            if terminal && progress.runs.is_multiple_of(10) {
                let Progress { runs, faults, intents } = progress;
                output::say_over(&format!("{runs} runs: {faults} faults, {intents} intents left"));
            }
            true
        };
        SIMULATES.set(true);
        let smaller = shrink(&plan, &broken.rule, self.runs, &mut on_progress);
        SIMULATES.set(false);
        if terminal {
            output::say("");
        }
        write_plan(&smaller, &out)?;
        say(format_args!(
            "{} faults and {} intents on {} nodes remain, saved to {out}",
            smaller.faults.len(),
            smaller.intents.len(),
            smaller.settings.nodes,
        ))?;
        let report = simulate(&smaller, true);
        print_failure(&smaller, &report, &format!("--plan {}", out.path().display()))?;
        Ok(0)
    }
}

fn simulate(plan: &Plan, traced: bool) -> Report {
    SIMULATES.set(true);
    let report = run(plan, traced);
    SIMULATES.set(false);
    report
}

fn record(plan: &Plan, file: &Output) -> Result<Report, Error> {
    SIMULATES.set(true);
    let (report, events) = scene(plan);
    SIMULATES.set(false);
    file.write(quorate_timeline::lines(&events))?;
    Ok(report)
}

/// Suppresses the panic messages of simulations: a panic is reported as a failure of the run.
fn quiet_panics() {
    let loud = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if !SIMULATES.get() {
            loud(info);
        }
    }));
}

#[expect(clippy::disallowed_methods, reason = "the user sees how long a sweep took")]
fn now() -> std::time::Instant {
    std::time::Instant::now()
}

/// Prints a line. A closed pipe is no error, so the exit code still tells whether every rule held.
fn say(line: impl Display) -> Result<(), Error> {
    writeln!(file::report(), "{line}").or_else(|error| Error::output(&error).unless_closed())
}

fn print_counts(counts: &Counts) -> Result<(), Error> {
    let line = |(name, count): (&str, &u64)| format!("{name} {count}");
    let faults = counts.faults.iter().map(|(name, count)| line((name, count)));
    say(format_args!("faults:  {}", faults.collect::<Vec<_>>().join(", ")))?;
    let never = quorate_sim::plan::Fault::names();
    let never: Vec<&str> =
        never.into_iter().filter(|name| !counts.faults.contains_key(*name)).collect();
    if !never.is_empty() {
        say(format_args!("never:   {}", never.join(", ")))?;
    }
    let events = counts.events.iter().map(|(name, count)| line((name, count)));
    say(format_args!("events:  {}", events.collect::<Vec<_>>().join(", ")))?;
    let operations = counts.operations.iter().map(|(name, count)| line((name, count)));
    say(format_args!("calls:   {}", operations.collect::<Vec<_>>().join(", ")))
}

fn print_failure(plan: &Plan, report: &Report, replay: &str) -> Result<(), Error> {
    let again;
    let traced = if report.trace.is_empty() {
        again = simulate(plan, true);
        &again
    } else {
        report
    };
    let Some(broken) = &traced.broken else { return Ok(()) };
    say(format_args!("\n{replay}: rule {:?} is violated", broken.rule))?;
    say(format_args!("  {}", broken.message))?;
    say("last steps:")?;
    let from = traced.trace.len().saturating_sub(LAST_STEPS);
    for line in &traced.trace[from..] {
        say(format_args!("  {line}"))?;
    }
    say(format_args!("replay:  quorate sim {replay} --trace"))?;
    if replay.starts_with("--seed") {
        say(format_args!(
            "shrink:  quorate sim {replay} --save-plan plan.jsonl; quorate sim shrink plan.jsonl"
        ))?;
    }
    Ok(())
}

fn read_plan(file: &Input) -> Result<Plan, Error> {
    let wrong = |what: String| Error::Usage(format!("{file}: {what}"));
    let input = file.open_text().map_err(|error| wrong(error.to_string()))?;
    Plan::read(input).map_err(|error| wrong(error.to_string()))
}

fn write_plan(plan: &Plan, file: &Output) -> Result<(), Error> {
    let mut text = Vec::new();
    plan.write(&mut text).map_err(|error| file.error(&error))?;
    file.write(text)
}

#[cfg(test)]
mod tests;
