//! `quorate lab list`, `run` and `show`: the experiments on the command line. They need no cluster.

use std::io::{self, IsTerminal as _};

use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;
use serde_json::{Value, json};

use crate::cli::{
    Error, OutputFormat,
    common::{Input, Output, file},
    output::{Show, Table, printable, say},
};
use quorate_experiments::{Experiment, Variant, catalogue, find};
use quorate_timeline::{Event, Op, Verdict, What};

/// The maximum size of an experiment's file.
const FILE_BYTES_MAX: u64 = 256 << 10;
/// The width of the text, in characters.
const WIDTH: usize = 80;

/// The commands of `lab` for experiments.
#[derive(Debug, Subcommand)]
pub enum ExperimentCommand {
    /// List the experiments in the order of the course
    #[command(after_help = "Example:\n  quorate lab list")]
    List,
    /// Run an experiment with its bug and without it
    #[command(
        after_help = "Examples:\n  quorate lab run figure-8\n  quorate lab run figure-8 --variant bug --scene scene.jsonl\n  quorate lab show fencing > mine.toml   # then change its parameters\n  quorate lab run mine.toml\n\nExits with 0 if the bug fails the check and the fix passes it; with --variant, if the guarantee\nheld. A copy of a built-in experiment with other parameters exits with 0 whatever its result, unless\nyou pass --variant."
    )]
    Run(RunArgs),
    /// Print the file of an experiment, to change it
    #[command(after_help = "Example:\n  quorate lab show figure-8 > mine.toml")]
    Show {
        /// Name or number from `quorate lab list`
        name: String,
    },
}

/// Flags of `lab run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// Name or number from `quorate lab list`, or the path of a file; - reads standard input
    #[arg(value_name = "NAME|FILE")]
    name: String,
    /// Run only this variant
    #[arg(long)]
    variant: Option<VariantArg>,
    /// Record the run in this file, which the web page can play; - is standard output
    #[arg(long, value_name = "FILE", requires = "variant")]
    scene: Option<Output>,
    /// On a terminal, wait after the question and after each step
    #[arg(long)]
    step: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum VariantArg {
    Bug,
    Fixed,
}

/// What is printed of a variant.
#[derive(Serialize)]
struct Run {
    variant: Variant,
    steps: Vec<Step>,
    verdict: Verdict,
    /// The operations that the verdict names.
    operations: Vec<Op>,
}

#[derive(Serialize)]
struct Step {
    t: f64,
    text: String,
}

impl ExperimentCommand {
    pub(crate) fn run(self, show: Show) -> Result<(), Error> {
        match self {
            Self::List => list(show),
            Self::Show { name } => show.bytes(built_in(&name)?.source.as_bytes()),
            Self::Run(args) if args.name == "-" || args.name.contains(['/', '.']) => {
                args.run(&read(&Input::from(&args.name))?, show)
            }
            Self::Run(args) => args.run(built_in(&args.name)?, show),
        }
    }
}

impl RunArgs {
    fn run(&self, experiment: &Experiment, show: Show) -> Result<(), Error> {
        let variants: &[Variant] = match self.variant {
            Some(VariantArg::Bug) => &[Variant::Bug],
            Some(VariantArg::Fixed) => &[Variant::Fixed],
            None => &[Variant::Bug, Variant::Fixed],
        };
        file::reserve(&self.scene)?;
        let mut runs = Vec::new();
        for &variant in variants {
            let events = experiment.run(variant);
            if let Some(file) = &self.scene {
                file.write(quorate_timeline::lines(&events))?;
            }
            runs.push(Run::new(variant, &events));
        }
        let original = catalogue().iter().find(|original| experiment.is_variation_of(original));
        let shown = if show.is_json() {
            show.json(&report(experiment, original, &runs))
        } else {
            self.print(experiment, original, &runs, show)
        };
        shown.or_else(Error::unless_closed)?;
        if original.is_some() && self.variant.is_none() {
            return Ok(());
        }
        let held: Vec<_> = runs.iter().map(|run| run.verdict.held).collect();
        // A single variant must keep the guarantee. Of two, the first has the bug and must violate
        // it.
        let problem = match held[..] {
            [Some(true)] | [Some(false), Some(true)] => return Ok(()),
            [Some(false)] => "is violated",
            [_, Some(false)] => "is violated without the bug",
            [Some(true), _] => "held even with the bug",
            _ => "could not be checked",
        };
        Err(Error::failed(format!("the guarantee {:?} {problem}", experiment.rule)))
    }

    /// A variation of an `original` gets its result in place of the question and the answer.
    fn print(
        &self,
        experiment: &Experiment,
        original: Option<&Experiment>,
        runs: &[Run],
        show: Show,
    ) -> Result<(), Error> {
        let heading = |text: &str| show.line(&format!("\n{}", show.bold(text)));
        let item = |label: &str, text: &str| show.line(&wrapped(label, text));
        let choice = |at: usize| item(&format!("  {}) ", at + 1), &experiment.choices[at]);
        let waits = self.step && io::stdin().is_terminal();
        let wait = || {
            if waits {
                io::stdin().lines().next();
            }
        };
        if waits {
            say("Press Enter for each next step.\n");
        }
        show.line(&show.bold(&printable(&experiment.title)))?;
        experiment.scenario.split("\n\n").try_for_each(|paragraph| item("  ", paragraph))?;
        heading("Guarantee")?;
        item("  ", &format!("{}: {}", experiment.rule, experiment.guarantee))?;
        if original.is_none() {
            heading("Question")?;
            item("  ", &experiment.question)?;
            (0..experiment.choices.len()).try_for_each(choice)?;
        }
        wait();
        for run in runs {
            let (title, text) = match run.variant {
                Variant::Bug => ("With the bug", &experiment.bug),
                Variant::Fixed => ("Fixed", &experiment.fix),
            };
            heading(title)?;
            item("  ", text)?;
            show.line("")?;
            for step in &run.steps {
                item(&format!("{:>9.3}s  ", step.t / 1_000.0), &step.text)?;
                wait();
            }
            print_verdict(run, show)?;
        }
        if let Some(Experiment { name, .. }) = original {
            heading("Result")?;
            runs.iter().try_for_each(|run| item("  ", &run.result()))?;
            show.line("")?;
            let note = format!(
                "You changed the parameters, so the file's descriptions and its answer may not \
                 apply. To compare with the original, run `quorate lab run {name}`."
            );
            return item("  ", &note);
        }
        heading("Answer")?;
        choice(experiment.answer)?;
        for paragraph in experiment.explanation.split("\n\n") {
            show.line("")?;
            item("  ", paragraph)?;
        }
        if find(&experiment.name).is_some() {
            heading("Change it")?;
            let name = &experiment.name;
            show.line(&format!("  quorate lab show {name} > mine.toml   # edit this file"))?;
            show.line("  quorate lab run mine.toml")?;
        }
        heading("References")?;
        experiment.references.iter().try_for_each(|reference| {
            item("  - ", &reference.title)?;
            item("    ", &reference.url)
        })
    }
}

fn print_verdict(run: &Run, show: Show) -> Result<(), Error> {
    let word = match run.verdict.held {
        Some(true) => "HELD",
        Some(false) => "VIOLATED",
        None => "UNDECIDED",
    };
    let verdict = wrapped(&format!("{word:>10}  "), &run.verdict.text);
    show.line(&format!("\n{}", show.bold(&verdict)))?;
    for op in &run.operations {
        let text = format!("operation {} of {}: {}", op.id, op.client, op.text);
        show.line(&wrapped(&format!("{:>9.3}s  ", op.since / 1_000.0), &text))?;
    }
    Ok(())
}

impl Run {
    fn new(variant: Variant, events: &[Event]) -> Self {
        let mut steps = Vec::new();
        let mut ops = Vec::new();
        let mut verdict = Verdict::default();
        for Event { t, what } in events {
            match what {
                What::Note(note) if note.step => {
                    steps.push(Step { t: *t, text: note.text.clone() })
                }
                What::Op(op) => ops.push(op),
                What::Verdict(last) => verdict = last.clone(),
                _ => {}
            }
        }
        let latest = |id: &u64| ops.iter().copied().rfind(|op| op.id == *id).cloned();
        let operations = verdict.ops.iter().filter_map(latest).collect();
        Self { variant, steps, verdict, operations }
    }

    fn result(&self) -> String {
        let variant = if self.variant == Variant::Bug { "With the bug" } else { "With the fix" };
        let verdict = match self.verdict.held {
            Some(true) => "held",
            Some(false) => "was violated",
            None => "could not be checked",
        };
        format!("{variant}, the guarantee {verdict}.")
    }
}

fn list(show: Show) -> Result<(), Error> {
    let mut all = catalogue().iter().map(texts);
    match show.format {
        OutputFormat::Json => show.line(&format!("{:#}", all.collect::<Value>())),
        OutputFormat::Jsonl | OutputFormat::ProtoJson => {
            all.try_for_each(|one| show.line(&one.to_string()))
        }
        OutputFormat::Table | OutputFormat::Csv => {
            let mut table = Table::new(&["#", "NAME", "TITLE", "PART"]);
            for (at, Experiment { name, title, part, .. }) in catalogue().iter().enumerate() {
                table.row([
                    (at + 1).into(),
                    name.into(),
                    title.into(),
                    part.unwrap_or_default().into(),
                ]);
            }
            show.shown(&table.into())
        }
    }
}

/// An experiment as JSON, without the long plan that only the page uses.
fn texts(experiment: &Experiment) -> Value {
    let mut value = json!(experiment);
    value.as_object_mut().expect("it is a struct").remove("plan");
    value
}

/// The runs of an experiment as JSON. A variation names its original, and has no answer.
fn report(experiment: &Experiment, original: Option<&Experiment>, runs: &[Run]) -> Value {
    let mut value = texts(experiment);
    value["runs"] = json!(runs);
    if let Some(original) = original {
        value["variation_of"] = json!(original.name);
        value["answer"] = Value::Null;
        value["explanation"] = Value::Null;
    }
    value
}

fn built_in(name: &str) -> Result<&'static Experiment, Error> {
    let numbered = || catalogue().get(name.parse::<usize>().ok()?.checked_sub(1)?);
    find(name).or_else(numbered).ok_or_else(|| {
        Error::Usage(format!("there is no experiment {name:?}; `quorate lab list` shows all"))
    })
}

fn read(file: &Input) -> Result<Experiment, Error> {
    let wrong = |what: String| Error::Usage(format!("{file}: {what}"));
    let text = file.text(FILE_BYTES_MAX).map_err(|error| wrong(error.to_string()))?;
    let name = file.path().file_stem().unwrap_or_default().to_string_lossy();
    Experiment::parse(if file.is_stdin() { "stdin" } else { &name }, &text)
        .map_err(|error| wrong(error.to_string()))
}

/// Breaks a text into lines. The first begins with the label, and the others are indented as far.
fn wrapped(label: &str, text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace().map(printable) {
        match lines.last_mut() {
            Some(line) if label.len() + line.chars().count() + word.chars().count() < WIDTH => {
                line.push(' ');
                line.push_str(&word);
            }
            _ => lines.push(word),
        }
    }
    label.to_owned() + &lines.join(&format!("\n{}", " ".repeat(label.len())))
}
