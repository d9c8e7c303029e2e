//! The language of scripts for a Raft cluster; `docs/laboratory/experiments.md` describes it.

use std::ops::RangeInclusive;

use serde::Deserialize;

/// The maximum sum of a script's waiting times, in milliseconds.
const SPAN_MS_MAX: u64 = 60_000;
/// The maximum number of actions in a script.
const ACTIONS_MAX: usize = 500;

/// A valid script.
#[derive(Debug)]
pub(crate) struct Script {
    pub(super) settings: Settings,
    pub(super) steps: Vec<Step>,
}

#[derive(Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Settings {
    pub(super) nodes: u64,
    /// How many of them, the last ones, begin without a vote.
    pub(super) learners: u64,
    pub(super) seed: u64,
    /// The most entries in one message.
    pub(super) append_entries: u64,
    /// How long a client waits for an answer.
    pub(super) client_timeout_ms: u64,
    /// For how long, by its own clock, a leader answers reads alone after a quorum confirmed one.
    pub(super) lease_ms: u64,
    /// If set, the check is that writes never fail for longer; otherwise it is linearizability.
    pub(super) outage_ms: Option<u64>,
    step: Vec<StepTable>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            nodes: 3,
            learners: 0,
            seed: 0,
            append_entries: 100,
            client_timeout_ms: 2_000,
            lease_ms: 0,
            outage_ms: None,
            step: Vec::new(),
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct StepTable {
    r#do: String,
    r#if: Option<String>,
    say: String,
    r#else: Option<String>,
}

#[derive(Debug)]
pub(super) struct Step {
    pub(super) actions: Vec<Action>,
    /// All of them must hold after the actions for `say` to be true.
    pub(super) conditions: Vec<Condition>,
    pub(super) say: String,
    pub(super) otherwise: String,
}

/// The first number is a node, except in `Wait` and `Load`.
#[derive(Debug)]
pub(super) enum Action {
    Wait(u64, Option<Condition>),
    Timeout(u64),
    Elect(u64),
    Timers,
    Put(u64, String),
    Get(u64),
    Load(u64),
    Cut(Vec<u64>, Vec<u64>),
    Delay(u64, u64, u64),
    Heal,
    Crash(u64),
    Restart(u64),
    Pause(u64),
    Resume(u64),
    Clock(u64, u64),
    Voters(u64, Vec<u64>),
}

#[derive(Debug)]
pub(super) enum Condition {
    Not(Box<Self>),
    /// One of these nodes believes that it leads.
    Leads(Vec<u64>),
    Joint(u64),
    Term(u64, u64),
    Last(u64, u64),
    Commit(u64, u64),
    /// The latest operation has succeeded.
    Ok,
    /// The latest operation has read this value.
    Read(String),
}

impl Script {
    pub(crate) fn parse(parameters: toml::Table) -> Result<Self, String> {
        let settings = Settings::deserialize(parameters).map_err(|error| error.to_string())?;
        for (name, value, range) in [
            ("nodes", settings.nodes, 1..=7),
            ("learners", settings.learners, 0..=settings.nodes.saturating_sub(1)),
            ("append_entries", settings.append_entries, 1..=1_000),
            ("client_timeout_ms", settings.client_timeout_ms, 1..=SPAN_MS_MAX),
        ] {
            number(&value.to_string(), range).map_err(|error| format!("{name}: {error}"))?;
        }
        let steps = settings.step.iter().zip(1..).map(|(table, at)| {
            settings.read_step(table).map_err(|error| format!("step {at}: {error}"))
        });
        let steps = steps.collect::<Result<Vec<_>, _>>()?;
        let actions = steps.iter().flat_map(|step| &step.actions);
        let waits = actions.map(|action| if let Action::Wait(ms, _) = action { *ms } else { 0 });
        if waits.clone().count() > ACTIONS_MAX || waits.sum::<u64>() > SPAN_MS_MAX {
            return Err(format!("a script has at most {ACTIONS_MAX} actions and {SPAN_MS_MAX} ms"));
        }
        Ok(Self { settings, steps })
    }
}

impl Settings {
    fn read_step(&self, table: &StepTable) -> Result<Step, String> {
        let expected = table.r#if.as_deref().unwrap_or_default();
        let unexpected = format!("The run leaves the script, which expects `{expected}` here.");
        Ok(Step {
            actions: list(&table.r#do, |words| self.action(words))?,
            conditions: list(expected, |words| self.condition(words))?,
            say: table.say.clone(),
            otherwise: table.r#else.clone().unwrap_or(unexpected),
        })
    }

    fn action(&self, words: &[&str]) -> Result<Action, String> {
        let span = |word| number(word, 1..=SPAN_MS_MAX);
        Ok(match *words {
            ["wait", ms] => Action::Wait(span(ms)?, None),
            ["wait", ms, "until", ref rest @ ..] => {
                Action::Wait(span(ms)?, Some(self.condition(rest)?))
            }
            ["timeout", node] => Action::Timeout(self.node(node)?),
            ["elect", node] => Action::Elect(self.node(node)?),
            ["timers"] => Action::Timers,
            ["put", _, value] if value.len() > 16 => {
                return Err("a value has at most 16 bytes".into());
            }
            ["put", node, value] => Action::Put(self.node(node)?, value.to_owned()),
            ["get", node] => Action::Get(self.node(node)?),
            ["load", ms] => Action::Load(number(ms, 20..=SPAN_MS_MAX)?),
            ["cut", some, others] => Action::Cut(self.node_list(some)?, self.node_list(others)?),
            ["delay", from, to, ms] => Action::Delay(self.node(from)?, self.node(to)?, span(ms)?),
            ["heal"] => Action::Heal,
            ["crash", node] => Action::Crash(self.node(node)?),
            ["restart", node] => Action::Restart(self.node(node)?),
            ["pause", node] => Action::Pause(self.node(node)?),
            ["resume", node] => Action::Resume(self.node(node)?),
            ["clock", node, percent] => Action::Clock(self.node(node)?, number(percent, 0..=400)?),
            ["voters", node, voters] => Action::Voters(self.node(node)?, self.node_list(voters)?),
            _ => return Err("no such action".to_owned()),
        })
    }

    fn condition(&self, words: &[&str]) -> Result<Condition, String> {
        let count = |word| number(word, 0..=1_000_000);
        Ok(match *words {
            ["not", next, ..] if next != "not" => {
                Condition::Not(Box::new(self.condition(&words[1..])?))
            }
            ["leads", nodes] => Condition::Leads(self.node_list(nodes)?),
            ["joint", node] => Condition::Joint(self.node(node)?),
            ["term", node, term] => Condition::Term(self.node(node)?, count(term)?),
            ["last", node, index] => Condition::Last(self.node(node)?, count(index)?),
            ["commit", node, index] => Condition::Commit(self.node(node)?, count(index)?),
            ["ok"] => Condition::Ok,
            ["read", value] => Condition::Read(value.to_owned()),
            _ => return Err("no such condition".to_owned()),
        })
    }

    fn node(&self, word: &str) -> Result<u64, String> {
        let id = (1..=self.nodes).find(|id| word == format!("n{id}"));
        id.ok_or_else(|| format!("{word} is not one of n1 to n{}", self.nodes))
    }

    fn node_list(&self, word: &str) -> Result<Vec<u64>, String> {
        let mut nodes =
            word.split(',').map(|word| self.node(word)).collect::<Result<Vec<_>, _>>()?;
        nodes.sort_unstable();
        nodes.dedup();
        Ok(nodes)
    }
}

/// Reads the items between semicolons.
fn list<T>(text: &str, read: impl Fn(&[&str]) -> Result<T, String>) -> Result<Vec<T>, String> {
    let read_item = |item: &str| {
        let words: Vec<&str> = item.split_whitespace().collect();
        read(&words).map_err(|error| format!("`{item}`: {error}"))
    };
    text.split(';').map(str::trim).filter(|item| !item.is_empty()).map(read_item).collect()
}

fn number(word: &str, range: RangeInclusive<u64>) -> Result<u64, String> {
    let number = word.parse().ok().filter(|number| range.contains(number));
    number
        .ok_or_else(|| format!("{word} is not a number from {} to {}", range.start(), range.end()))
}
