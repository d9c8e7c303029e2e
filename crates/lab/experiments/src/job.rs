//! What the page asks of the simulator and of the course.
//!
//! A process reads one job as a line of JSON, and writes the body of the page's response. That process is a
//! child of the page's server, or `bin/browser.rs` in the reader's browser (decision 82).

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{Variant, catalogue, find};
use quorate_sim::plan::{Plan, draw};
use quorate_types::Duration;

/// The exit code of an invalid job; the output is the reason.
pub const REFUSED: u8 = 3;

/// Shrinking returns its best plan after this time.
const SHRINK_LIMIT: Duration = Duration::from_secs(30);

/// One request of the page.
#[derive(Debug, Deserialize, Serialize)]
pub enum Job {
    /// Lists the bugs that can be planted.
    Bugs,
    /// Lists the experiments.
    Catalogue,
    /// Draws the plan of a seed.
    Draw(u64),
    /// Records the scene of a plan.
    Run(PlanText),
    /// Returns every step of a plan and the clients' history, of which a scene may omit a part. Tests compare them
    /// with those of `quorate sim`.
    Trace(PlanText),
    /// Removes from a plan what its violation does not need.
    Shrink(PlanText),
    /// Records the scene of the experiment with this name.
    Experiment(String, Variant),
}

/// The text of a plan file, and a bug in place of the one that it names.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct PlanText {
    plan: String,
    bug: Option<String>,
}

/// Runs the job in a line of JSON, and returns the exit code and the output. `elapsed` is the real
/// time since the call; only shrinking reads it.
pub fn answer(line: &str, elapsed: impl Fn() -> Duration) -> (u8, String) {
    let job = serde_json::from_str::<Job>(line).map_err(|why| why.to_string());
    job.and_then(|job| job.run(elapsed)).map_or_else(|why| (REFUSED, why), |body| (0, body))
}

impl Job {
    fn run(self, elapsed: impl Fn() -> Duration) -> Result<String, String> {
        Ok(match self {
            Self::Bugs => to_json(&quorate_sim::BUGS),
            Self::Catalogue => to_json(&catalogue()),
            Self::Draw(seed) => body_of(&draw(seed)),
            Self::Run(text) => quorate_timeline::lines(&quorate_sim::scene(&text.parse()?).1),
            Self::Trace(text) => trace(&text.parse()?),
            Self::Shrink(text) => body_of(&shrink(&text.parse()?, elapsed)?),
            Self::Experiment(name, variant) => {
                quorate_timeline::lines(&find(&name).ok_or("unknown experiment")?.run(variant))
            }
        })
    }
}

impl PlanText {
    fn parse(&self) -> Result<Plan, String> {
        let mut plan = Plan::read(self.plan.as_bytes()).map_err(|why| why.to_string())?;
        if let Some(bug) = self.bug.as_deref() {
            plan.set_bug((bug != "none").then_some(bug)).map_err(|why| why.to_string())?;
        }
        Ok(plan)
    }
}

fn trace(plan: &Plan) -> String {
    let report = quorate_sim::run(plan, true);
    let mut history = Vec::new();
    report.history.write(&mut history).expect("writing to memory succeeds");
    json!({ "steps": report.trace, "history": String::from_utf8_lossy(&history) }).to_string()
}

fn shrink(plan: &Plan, elapsed: impl Fn() -> Duration) -> Result<Plan, String> {
    let broken = quorate_sim::run(plan, false).broken;
    let rule = broken.ok_or("every rule holds, so there is nothing to shrink")?.rule;
    Ok(quorate_sim::shrink::shrink(plan, &rule, u64::MAX, &mut |_| elapsed() < SHRINK_LIMIT))
}

fn body_of(plan: &Plan) -> String {
    let mut text = Vec::new();
    plan.write(&mut text).expect("writing to memory succeeds");
    json!({ "plan": String::from_utf8_lossy(&text) }).to_string()
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("all keys are text")
}
