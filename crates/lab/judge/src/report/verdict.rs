//! The verdict of a run, as text, as files, and as JUnit's XML.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write as _},
    path::Path,
    time::Duration,
};

use serde::Serialize;

use super::{
    files::{ToJson, write_history},
    scene,
    story::{self, Story},
};
use crate::{call::Actor, history::History, plan::Plan, run::Stop};

/// How many of a program's last lines a report shows, and their most characters.
const OUTPUT_LINES: usize = 8;
const OUTPUT_CHARS_MAX: usize = 200;

/// The result of a run, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Faults have hit the program, and it has kept the rules.
    Passed,
    /// The run proves nothing.
    Inconclusive,
    /// The program has broken a rule.
    Failed,
}

/// What a run has found.
#[derive(Debug, Serialize)]
pub struct Report {
    /// Its result.
    pub verdict: Verdict,
    /// The reason, in one sentence.
    pub summary: String,
    /// The story of a failure, and the last output of the program that explains the result. It may have control characters.
    pub details: Vec<String>,
    /// How long it took, in seconds.
    pub seconds: f64,
}

/// All that a run has recorded.
#[derive(Debug)]
pub struct Recording {
    plan: Plan,
    history: History,
    story: Story,
    to_json: ToJson,
}

impl Report {
    pub(crate) fn new(
        history: History,
        plan: Plan,
        stop: Option<Stop>,
        end: Duration,
        to_json: ToJson,
    ) -> (Self, Recording) {
        let (verdict, summary, story, output_of) = match stop {
            None => (Verdict::Passed, counts(&history), Story::default(), None),
            Some(Stop::Inconclusive { why, output_of }) => {
                (Verdict::Inconclusive, why, Story::default(), output_of)
            }
            Some(Stop::Failed(violation)) => {
                let story = story::compose(&history, &violation);
                (Verdict::Failed, violation.text, story, violation.output_of)
            }
        };
        let lines = story
            .lines
            .iter()
            .map(|line| format!("{:>6.2}s  {}", line.time.as_secs_f64(), line.text));
        let details = lines
            .chain(output_of.into_iter().flat_map(|actor| last_output(&history, actor)))
            .collect();
        (
            Self { verdict, summary, details, seconds: end.as_secs_f64() },
            Recording { plan, history, story, to_json },
        )
    }
}

impl Recording {
    /// Writes `plan.jsonl`, `history.jsonl`, `output.txt` and `scene.jsonl` into a directory, which it creates.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn save(&self, report: &Report, dir: &Path) -> io::Result<()> {
        fs::create_dir_all(dir)?;
        fs::write(dir.join("plan.jsonl"), self.plan.to_string())?;
        write_history(
            &self.history,
            self.to_json,
            BufWriter::new(File::create(dir.join("history.jsonl"))?),
        )?;

        let mut output = BufWriter::new(File::create(dir.join("output.txt"))?);
        for printed in &self.history.output {
            writeln!(
                output,
                "{:>7.3}s  {}: {}",
                printed.line.time.as_secs_f64(),
                printed.actor,
                printed.line.text
            )?;
        }
        output.flush()?;

        let verdict = quorate_timeline::Verdict {
            rule: "the test".to_owned(),
            held: if report.verdict == Verdict::Inconclusive {
                None
            } else {
                Some(report.verdict == Verdict::Passed)
            },
            text: report.summary.clone(),
            ops: self.story.calls.iter().map(|call| *call as u64).collect(),
        };
        let events = scene::events(
            &self.history,
            &self.story,
            verdict,
            Duration::from_secs_f64(report.seconds),
        );
        fs::write(dir.join("scene.jsonl"), quorate_timeline::lines(&events))
    }
}

/// What a run that has passed has tried.
fn counts(history: &History) -> String {
    let hits = history.faults.iter().filter(|fault| fault.has_hit);
    let mut kinds: Vec<_> = hits.clone().map(|fault| fault.kind).collect();
    kinds.sort();
    kinds.dedup();
    let kinds: Vec<_> = kinds.iter().map(ToString::to_string).collect();
    let noun = if hits.clone().count() == 1 { "fault" } else { "faults" };
    format!("{} {noun} hit the program ({})", hits.count(), kinds.join(", "))
}

fn last_output(history: &History, actor: Actor) -> Vec<String> {
    let lines: Vec<_> = history.output.iter().filter(|printed| printed.actor == actor).collect();
    let name =
        if matches!(actor, Actor::Copy(_)) { actor.to_string() } else { format!("the {actor}") };
    if lines.is_empty() {
        return vec![format!("There is no output of {name}.")];
    }
    let last = lines[lines.len().saturating_sub(OUTPUT_LINES)..].iter().map(|printed| {
        let text = &printed.line.text;
        let cut = if text.chars().count() > OUTPUT_CHARS_MAX { "..." } else { "" };
        format!("  | {text:.OUTPUT_CHARS_MAX$}{cut}")
    });
    [format!("The last output of {name}:")].into_iter().chain(last).collect()
}

/// JUnit's XML, with one test case for each run. An inconclusive run is an error.
#[must_use]
pub fn junit(name: &str, reports: &[Report]) -> String {
    let count = |verdict| reports.iter().filter(|report| report.verdict == verdict).count();
    let name = escaped(name);
    let mut xml = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n");
    xml += &format!(
        "<testsuite name=\"{name}\" tests=\"{}\" failures=\"{}\" errors=\"{}\">\n",
        reports.len(),
        count(Verdict::Failed),
        count(Verdict::Inconclusive)
    );
    for (number, report) in (1..).zip(reports) {
        xml += &format!(
            "<testcase classname=\"{name}\" name=\"run {number}\" time=\"{:.1}\">",
            report.seconds
        );
        if report.verdict != Verdict::Passed {
            let tag = if report.verdict == Verdict::Failed { "failure" } else { "error" };
            xml += &format!(
                "<{tag} message=\"{}\">{}</{tag}>",
                escaped(&report.summary),
                escaped(&report.details.join("\n"))
            );
        }
        xml += "</testcase>\n";
    }
    xml + "</testsuite>\n</testsuites>\n"
}

/// XML 1.0 has no form for most control characters, so they become U+FFFD.
fn escaped(text: &str) -> String {
    let is_forbidden = |c: char| {
        (c.is_control() && !matches!(c, '\n' | '\t')) || matches!(c, '\u{fffe}' | '\u{ffff}')
    };
    let text = text.replace(is_forbidden, "\u{fffd}");
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
