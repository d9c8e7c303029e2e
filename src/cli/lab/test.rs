//! `quorate lab test` and `lab new`: the laboratory judges a user's program.
//!
//! Exit codes: 0 for passed, 1 for failed, 3 for inconclusive. `quorate_judge` does the work; only flags, signals and
//! the output are handled here.

use std::{
    env,
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use clap::{Args, ValueEnum};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::cli::{
    Error,
    child::{Signals, check_program},
    common::{Input, Output, file, parse_duration},
    output::{Show, plain, printable, say},
};
use quorate_harness::node::process::shell_word;
use quorate_judge::{
    Check, Exercise, Faults, Language, Plan, Report, Stage, Subject, Test, Verdict, junit, starter,
};
use quorate_types::Duration;

const EXIT_FAILED: u8 = 1;
const EXIT_INCONCLUSIVE: u8 = 3;
const EXIT_INTERRUPTED: u8 = 130;

const COPIES_DEFAULT: u8 = 3;
const DURATION_DEFAULT: Duration = Duration::from_secs(60);
const CALM_DURATION_DEFAULT: Duration = Duration::from_secs(10);
const REPORT_DEFAULT: &str = "lab-report";

/// The largest file of a plan, in bytes.
const PLAN_BYTES_MAX: u64 = 1 << 20;

/// A file that only a checkout of Quorate has.
const SOURCE_MARK: &str = "crates/libs/client/Cargo.toml";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ExerciseArg {
    /// 1. A counter under a lock
    Counter,
    /// 2. A payment whose answer is lost
    Payment,
    /// 3. A consumer that keeps totals
    Totals,
    /// 4. An account with concurrent commands
    Account,
    /// 5. A caller of backends that fail
    Caller,
    /// 6. Your own Raft
    Raft,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum StageArg {
    Election,
    Replication,
    Persistence,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum LanguageArg {
    Rust,
    Python,
    Go,
}

/// Flags of `lab test`.
#[derive(Debug, Args)]
pub struct TestArgs {
    /// Exercise that brings the workload and the verdict, instead of --check
    #[arg(conflicts_with_all = ["check", "workload", "copies"], required_unless_present = "check")]
    exercise: Option<ExerciseArg>,
    /// Shell command that gives the verdict after the faults: exit code 0 passes, 1 fails
    #[arg(long, value_name = "LINE")]
    check: Option<String>,
    /// Shell command that runs beside the copies, without faults, such as one that places orders
    #[arg(long, value_name = "LINE")]
    workload: Option<String>,
    /// Number of copies of the program [default: 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=9))]
    copies: Option<u8>,
    /// How long faults are injected; an exercise has a fixed list instead [default: 60s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    duration: Option<Duration>,
    /// How much of the exercise raft to test [default: persistence]
    #[arg(long)]
    stage: Option<StageArg>,
    /// Inject the faults of an earlier run, from its plan.jsonl; - reads standard input
    #[arg(long, value_name = "FILE", conflicts_with = "duration")]
    plan: Option<Input>,
    /// Inject no faults, for --duration or 10s; such a run can fail, but not pass
    #[arg(long, conflicts_with = "plan")]
    no_faults: bool,
    /// Repeat the test, and count how often it fails
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    runs: u32,
    /// How long a copy may take to start
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = parse_duration)]
    start_timeout: Duration,
    /// Save the plan, the history, the output and a recording here [default: ./lab-report, only after a failure]
    #[arg(long, value_name = "DIR")]
    report: Option<PathBuf>,
    /// Write the result as JUnit's XML; - is standard output
    #[arg(long, value_name = "FILE")]
    junit: Option<Output>,
    /// The program to test, and its arguments
    #[arg(last = true, required = true, value_name = "CMD")]
    command: Vec<OsString>,
}

/// Flags of `lab new`.
#[derive(Debug, Args)]
pub struct NewArgs {
    /// Exercise to begin
    exercise: ExerciseArg,
    /// New folder for the program [default: the exercise's name]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Python is for exercises 1 to 5, and Go for the first
    #[arg(long, default_value = "rust")]
    language: LanguageArg,
    /// Checkout of Quorate with the clients [default: the one around this program or the current folder]
    #[arg(long, env = "QUORATE_SOURCE", value_name = "DIR")]
    source: Option<PathBuf>,
}

impl ExerciseArg {
    const fn at(self, stage: Option<StageArg>) -> Exercise {
        match (self, stage) {
            (Self::Counter, _) => Exercise::Counter,
            (Self::Payment, _) => Exercise::Payment,
            (Self::Totals, _) => Exercise::Totals,
            (Self::Account, _) => Exercise::Account,
            (Self::Caller, _) => Exercise::Caller,
            (Self::Raft, Some(StageArg::Election)) => Exercise::Raft(Stage::Election),
            (Self::Raft, Some(StageArg::Replication)) => Exercise::Raft(Stage::Replication),
            (Self::Raft, Some(StageArg::Persistence) | None) => Exercise::Raft(Stage::Persistence),
        }
    }
}

impl TestArgs {
    pub(crate) async fn run(self, show: Show) -> Result<u8, Error> {
        let test = self.test().map_err(|error| Error::Usage(error.to_string()))?;
        file::reserve(&self.junit)?;
        let mut signals = Signals::listen()?;
        let interrupted = CancellationToken::new();
        let interrupt = interrupted.clone();
        let _listener = AbortOnDropHandle::new(tokio::spawn(async move {
            signals.next().await;
            interrupt.cancel();
        }));
        // Exit code 1 must mean that the program has failed.
        let verdict = self.repeat(&test, &interrupted, show).await;
        Ok(match verdict.map_err(|error| error.exiting_with(Some(EXIT_INCONCLUSIVE)))? {
            _ if interrupted.is_cancelled() => EXIT_INTERRUPTED,
            Verdict::Passed => 0,
            Verdict::Failed => EXIT_FAILED,
            Verdict::Inconclusive => EXIT_INCONCLUSIVE,
        })
    }

    fn test(&self) -> Result<Test, Error> {
        let usage = |text: &str| Err(Error::Usage(text.to_owned()));
        if self.stage.is_some() && self.exercise != Some(ExerciseArg::Raft) {
            return usage("--stage is only for the exercise raft");
        }
        if self.duration.is_some() && self.exercise.is_some() && !self.no_faults {
            return usage(
                "an exercise has a fixed list of faults, so --duration does not apply; repeat it with --runs",
            );
        }
        check_program(&self.command[0])?;
        // A misspelt script should not wait for the end of the faults. Other words may be the shell's own.
        for line in self.check.iter().chain(&self.workload) {
            if line.trim().is_empty() {
                return usage("--check and --workload need a command, but one is empty");
            }
            let is_path = |word: &&str| {
                word.contains('/') && shell_word(word) == *word && !word.contains('=')
            };
            if let Some(program) = line.split_whitespace().next().filter(is_path) {
                check_program(program.as_ref())?;
            }
        }
        let exercise = self.exercise.map(|exercise| exercise.at(self.stage));
        let subject = match exercise {
            Some(exercise) => Subject::Exercise(exercise),
            None => Subject::Check(Check {
                check: self.check.clone().unwrap_or_default(),
                workload: self.workload.clone(),
            }),
        };
        let faults = match &self.plan {
            Some(file) => Faults::Plan(read_plan(file, &subject)?),
            None if self.no_faults => Faults::None(self.duration.unwrap_or(CALM_DURATION_DEFAULT)),
            None if exercise.is_some() => Faults::Once,
            None => Faults::For(self.duration.unwrap_or(DURATION_DEFAULT)),
        };
        Ok(Test {
            quorate: env::current_exe()
                .map_err(|error| Error::failed(format!("cannot find this program: {error}")))?,
            command: self.command.clone(),
            copies: exercise.map(Exercise::copies).or(self.copies).unwrap_or(COPIES_DEFAULT),
            start_limit: self.start_timeout,
            subject,
            faults,
            to_json: plain::line,
            show_progress: |line| say(&printable(line)),
        })
    }

    /// Carries out the runs, and returns the worst verdict. The first run with that verdict is saved.
    async fn repeat(
        &self,
        test: &Test,
        interrupted: &CancellationToken,
        show: Show,
    ) -> Result<Verdict, Error> {
        let mut results = Vec::new();
        let mut worst = None;
        let mut saved = None;
        for number in 1..=self.runs {
            if self.runs > 1 {
                say(&format!("Run {number} of {}", self.runs));
            }
            let (report, recording) = test.run(interrupted).await;
            if interrupted.is_cancelled() {
                say("Interrupted.");
                return Ok(Verdict::Inconclusive);
            }
            print(&report, show).or_else(Error::unless_closed)?;
            if Some(report.verdict) > worst
                && (self.report.is_some() || report.verdict == Verdict::Failed)
            {
                let dir = self.report.as_deref().unwrap_or(REPORT_DEFAULT.as_ref());
                match recording.save(&report, dir) {
                    Ok(()) => saved = Some(shell_word(&dir.to_string_lossy())),
                    Err(error) => say(&format!(
                        "note: cannot write to {}: {error}; choose another folder with --report",
                        dir.display()
                    )),
                }
            }
            worst = worst.max(Some(report.verdict));
            results.push(report);
        }
        if self.runs > 1 && !show.is_json() {
            show.line(&tally(&results)).or_else(Error::unless_closed)?;
        }
        if let Some(dir) = saved {
            say(&format!("\nWatch the run: quorate lab play {dir}"));
            if worst == Some(Verdict::Failed) {
                say(&format!("Repeat its faults: add --plan {dir}/plan.jsonl --runs 5"));
            }
        }
        if let Some(file) = &self.junit {
            let name = self.exercise.map_or("check", |exercise| exercise.at(None).name());
            file.write(junit(&format!("quorate lab test {name}"), &results))?;
        }
        Ok(worst.unwrap_or(Verdict::Inconclusive))
    }
}

fn read_plan(file: &Input, subject: &Subject) -> Result<Plan, Error> {
    let invalid = |why: &dyn std::fmt::Display| Error::Usage(format!("{file}: {why}"));
    let text = file.text(PLAN_BYTES_MAX).map_err(|error| invalid(&error))?;
    let plan = text.parse().map_err(|error| invalid(&error))?;
    subject.accept(&plan).map_err(|error| invalid(&error))?;
    Ok(plan)
}

fn print(report: &Report, show: Show) -> Result<(), Error> {
    if show.is_json() {
        return show.json(report);
    }
    let word = match report.verdict {
        Verdict::Passed => "PASSED",
        Verdict::Inconclusive => "INCONCLUSIVE",
        Verdict::Failed => "FAILED",
    };
    say("");
    show.line(&format!("{}: {}", show.bold(word), printable(&report.summary)))?;
    report.details.iter().try_for_each(|line| show.line(&printable(line)))
}

fn tally(results: &[Report]) -> String {
    let count = |verdict| results.iter().filter(|report| report.verdict == verdict).count();
    format!(
        "\nFailed in {} of {} runs; {} passed, {} inconclusive.",
        count(Verdict::Failed),
        results.len(),
        count(Verdict::Passed),
        count(Verdict::Inconclusive)
    )
}

impl NewArgs {
    pub(crate) fn run(self, show: Show) -> Result<(), Error> {
        let exercise = self.exercise.at(None);
        let name = exercise.name();
        let source = self.checkout()?;
        let quoted = |path: &Path| shell_word(&path.to_string_lossy());
        let (language, prepare, command) = match self.language {
            LanguageArg::Rust => {
                (Language::Rust, "cargo build".to_owned(), format!("target/debug/{name}"))
            }
            LanguageArg::Go => {
                (Language::Go, "go mod tidy && go build".to_owned(), format!("./{name}"))
            }
            LanguageArg::Python => {
                let install = format!(
                    "python3 -m venv venv && venv/bin/pip install {}",
                    quoted(&source.join("clients/python"))
                );
                (Language::Python, install, "venv/bin/python main.py".to_owned())
            }
        };
        let files = starter(exercise, language, &source).ok_or_else(|| {
            Error::Usage(format!(
                "the exercise {name} has no starter in {language:?}; use --language rust"
            ))
        })?;

        let dir = self.dir.unwrap_or_else(|| name.into());
        if dir.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(Error::Usage(format!(
                "{} is not empty; name a new folder with --dir",
                dir.display()
            )));
        }
        for (path, content) in &files {
            let path = dir.join(path);
            let written = fs::create_dir_all(path.parent().unwrap_or(&dir))
                .and_then(|()| fs::write(&path, content));
            written.map_err(|error| {
                Error::failed(format!("cannot write {}: {error}", path.display()))
            })?;
        }
        let task = source.join(format!("docs/laboratory/exercises/{name}.md"));
        show.line(&format!(
            "The program is in {}. The task and its hints are in {}.\n",
            dir.display(),
            task.display()
        ))?;
        show.line(&format!(
            "  cd {}\n  {prepare}\n  quorate lab test {name} -- {command}",
            quoted(&dir)
        ))
    }

    fn checkout(&self) -> Result<PathBuf, Error> {
        let is_checkout = |dir: &&Path| dir.join(SOURCE_MARK).exists();
        let found = match &self.source {
            Some(dir) => dir.canonicalize().ok().filter(|dir| is_checkout(&dir.as_path())),
            None => [env::current_exe(), env::current_dir()]
                .into_iter()
                .find_map(|start| start.ok()?.ancestors().find(is_checkout).map(Path::to_owned)),
        };
        found.ok_or_else(|| {
            Error::Usage(
                "--source must name a checkout of Quorate, which has the clients".to_owned(),
            )
        })
    }
}
