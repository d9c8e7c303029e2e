//! Reads the file of an experiment, and runs its variants.

use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::{Deserialize, Serialize};
use toml::Table;

use crate::{models::Model, raft};
use quorate_timeline::{Event, FORMAT, Start, Verdict, What};
use quorate_types::{Planted, Planting};

/// Which program runs the scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Variant {
    /// The one with the bug; it should fail the check.
    Bug,
    /// The one without it; it should pass.
    Fixed,
}

/// A source for further reading.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reference {
    /// Its author and title.
    pub title: String,
    /// Its address.
    pub url: String,
}

/// An experiment. Its texts are plain, with blank lines between paragraphs and `code` in backticks.
#[derive(Debug, Serialize)]
pub struct Experiment {
    /// The name of its file, without number and extension.
    pub name: String,
    /// The title of its part of the course, if it is built in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part: Option<&'static str>,
    /// A heading.
    pub title: String,
    /// Asks for a prediction.
    pub question: String,
    /// The possible answers.
    pub choices: Vec<String>,
    /// The index of the correct one.
    pub answer: usize,
    /// What happens in both variants.
    pub scenario: String,
    /// What [`Variant::Bug`] does.
    pub bug: String,
    /// What [`Variant::Fixed`] does.
    pub fix: String,
    /// The name of the check.
    pub rule: String,
    /// What the check demands.
    pub guarantee: String,
    /// Why the variants differ.
    pub explanation: String,
    /// Further reading.
    pub references: Vec<Reference>,
    /// A random plan in which the simulator finds the same bug, as the text of its file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// The text of the experiment's file.
    #[serde(skip)]
    pub source: String,
    #[serde(skip)]
    with_bug: Setup,
    #[serde(skip)]
    fixed: Setup,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    title: String,
    question: String,
    choices: Vec<String>,
    answer: usize,
    rule: String,
    guarantee: String,
    explanation: String,
    references: Vec<Reference>,
    scenario: ScenarioTable,
    bug: VariantTable,
    fixed: VariantTable,
}

#[derive(Deserialize)]
struct ScenarioTable {
    text: String,
    model: String,
    #[serde(flatten)]
    parameters: Table,
}

#[derive(Deserialize)]
struct VariantTable {
    text: String,
    planted: Option<String>,
    /// Parameters that replace those of the scenario.
    #[serde(flatten)]
    parameters: Table,
}

/// A variant that is ready to run.
#[derive(Debug)]
struct Setup {
    planted: Option<Planted>,
    scenario: Scenario,
    /// What `scenario` was made from.
    parameters: Table,
}

#[derive(Debug)]
enum Scenario {
    Raft(raft::Script),
    Model(Model),
}

impl Setup {
    fn new(scenario: &ScenarioTable, variant: &VariantTable) -> Result<Self, String> {
        let mut parameters = scenario.parameters.clone();
        parameters.extend(variant.parameters.clone());
        let scenario = match scenario.model.as_str() {
            "raft" => Scenario::Raft(raft::Script::parse(parameters.clone())?),
            name => Scenario::Model(Model::parse(name, parameters.clone())?),
        };
        let planted = variant.planted.as_deref().map(Planted::named).transpose()?;
        Ok(Self { planted, scenario, parameters })
    }

    fn is_same(&self, other: &Self) -> bool {
        self.planted == other.planted && self.parameters == other.parameters
    }

    fn run(&self) -> Vec<Event> {
        let _planting = self.planted.map(Planting::of);
        match &self.scenario {
            Scenario::Raft(script) => raft::run(script),
            Scenario::Model(model) => model.run(),
        }
    }
}

/// Why the file of an experiment is invalid. The text is one line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// The file is not TOML, or has the wrong fields.
    #[error("line {line}: {message}")]
    Toml {
        /// The line, from 1.
        line: usize,
        /// What is wrong.
        message: String,
    },
    /// The number of choices or the answer is out of range.
    #[error("there must be 2 to 9 choices, and answer is an index from 0")]
    Choices,
    /// The scenario is invalid with the parameters of a variant.
    #[error("[scenario] with [{table}]: {message}")]
    Scenario {
        /// The variant's table: `bug` or `fixed`.
        table: &'static str,
        /// What is wrong.
        message: String,
    },
}

impl Experiment {
    /// Reads the text of a file whose name without the extension is `stem`.
    ///
    /// # Errors
    /// If the file is malformed, or its choices or its scenario are invalid.
    pub fn parse(stem: &str, text: &str) -> Result<Self, ParseError> {
        let file: File = toml::from_str(text).map_err(|error| {
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            let line = before.filter(|&byte| byte == b'\n').count() + 1;
            ParseError::Toml { line, message: one_line(error.message()) }
        })?;
        if !(2..=9).contains(&file.choices.len()) || file.answer >= file.choices.len() {
            return Err(ParseError::Choices);
        }
        let setup = |table, variant| {
            Setup::new(&file.scenario, variant)
                .map_err(|error| ParseError::Scenario { table, message: one_line(&error) })
        };
        let numbered = stem.split_once('-').filter(|(number, _)| number.parse::<u32>().is_ok());
        Ok(Self {
            with_bug: setup("bug", &file.bug)?,
            fixed: setup("fixed", &file.fixed)?,
            name: numbered.map_or(stem, |(_, name)| name).to_owned(),
            part: None,
            title: file.title,
            question: paragraphs(&file.question),
            choices: file.choices,
            answer: file.answer,
            scenario: paragraphs(&file.scenario.text),
            bug: paragraphs(&file.bug.text),
            fix: paragraphs(&file.fixed.text),
            rule: file.rule,
            guarantee: paragraphs(&file.guarantee),
            explanation: paragraphs(&file.explanation),
            references: file.references,
            plan: file.bug.planted.as_deref().and_then(plan_with),
            source: text.to_owned(),
        })
    }

    /// Whether this still has the question and the answer of `original`, but other parameters. The
    /// answer may then be wrong, and no verdict is unexpected.
    #[must_use]
    pub fn is_variation_of(&self, original: &Self) -> bool {
        self.question == original.question
            && self.choices.get(self.answer) == original.choices.get(original.answer)
            && !(self.with_bug.is_same(&original.with_bug) && self.fixed.is_same(&original.fixed))
    }

    /// Runs a variant on this thread. The last event is the verdict, which is undecided if the code
    /// under test panics.
    #[must_use]
    pub fn run(&self, variant: Variant) -> Vec<Event> {
        let (setup, title) = match variant {
            Variant::Bug => (&self.with_bug, format!("{}, with the bug", self.title)),
            Variant::Fixed => (&self.fixed, format!("{}, fixed", self.title)),
        };
        let mut events = catch_unwind(AssertUnwindSafe(|| setup.run())).unwrap_or_else(|_| {
            let text = "An assertion of the code under test ended the run.".to_owned();
            let verdict = Verdict { rule: self.rule.clone(), text, ..Verdict::default() };
            vec![Event { t: 0.0, what: What::Verdict(verdict) }]
        });
        if let Some(Event { what: What::Verdict(verdict), .. }) = events.last_mut()
            && verdict.rule != self.rule
        {
            verdict.text = format!(
                "The scenario checks {}, but the file's rule is {}.",
                verdict.rule, self.rule
            );
            verdict.held = None;
        }
        let start = Start {
            format: FORMAT,
            source: "experiment".to_owned(),
            title,
            epoch_ms: 0,
            bug: None,
        };
        events.insert(0, Event { t: 0.0, what: What::Start(start) });
        events
    }
}

fn plan_with(bug: &str) -> Option<String> {
    let mut text = Vec::new();
    quorate_sim::BUGS.iter().find(|known| known.name == bug)?.plan().write(&mut text).ok()?;
    String::from_utf8(text).ok()
}

/// Removes the line breaks within paragraphs.
fn paragraphs(text: &str) -> String {
    text.trim().split("\n\n").map(one_line).collect::<Vec<_>>().join("\n\n")
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
