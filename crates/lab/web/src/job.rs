//! One simulation, in a child process of the page's server.
//!
//! The child reads its job as one line of JSON, and writes the body of the response. It limits its own
//! memory, and exits as soon as its standard input closes.

use std::{
    io::{self, Write as _},
    time::Duration,
};

use rustix::process::{Resource, Rlimit, setrlimit};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use quorate_experiments::Variant;
use quorate_sim::plan::{Plan, draw};

/// The argument with which the program of [`Site::simulator`](crate::Site::simulator) runs [`main`].
pub const COMMAND: &str = "web-job";

/// The exit code of an invalid job; the output is the reason.
pub(crate) const REFUSED: u8 = 3;

/// Includes 1 GiB that the allocator reserves at the start.
const MEMORY_BYTES_MAX: u64 = 2 << 30;

/// Shrinking returns its best plan after this time.
const SHRINK_LIMIT: Duration = Duration::from_secs(30);

#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Job {
    Draw(u64),
    Run(PlanText),
    Shrink(PlanText),
    Experiment(String, Variant),
}

/// The text of a plan file, and a bug in place of the one that it names.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PlanText {
    plan: String,
    bug: Option<String>,
}

/// Runs the job on standard input, and returns the exit code.
#[must_use]
pub fn main() -> u8 {
    for (resource, most) in [(Resource::Data, MEMORY_BYTES_MAX), (Resource::Core, 0)] {
        // It fails if the limit is already lower.
        let _ = setrlimit(resource, Rlimit { current: Some(most), maximum: Some(most) });
    }
    let line = io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    std::thread::spawn(|| {
        let _closed = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(1);
    });
    let job = serde_json::from_str(&line).map_err(|why| why.to_string());
    let (code, text) = job.and_then(Job::run).map_or_else(|why| (REFUSED, why), |body| (0, body));
    let mut out = io::stdout();
    out.write_all(text.as_bytes()).and_then(|()| out.flush()).map_or(1, |()| code)
}

impl Job {
    fn run(self) -> Result<String, String> {
        Ok(match self {
            Self::Draw(seed) => body_of(&draw(seed)),
            Self::Run(text) => quorate_timeline::lines(&quorate_sim::scene(&text.parse()?).1),
            Self::Shrink(text) => body_of(&shrink(&text.parse()?)?),
            Self::Experiment(name, variant) => {
                let experiment = quorate_experiments::find(&name).ok_or("unknown experiment")?;
                quorate_timeline::lines(&experiment.run(variant))
            }
        })
    }
}

impl PlanText {
    fn parse(&self) -> Result<Plan, String> {
        let mut plan = Plan::read(self.plan.as_bytes()).map_err(|why| why.to_string())?;
        if let Some(bug) = self.bug.as_deref() {
            plan.set_bug((bug != "none").then_some(bug))?;
        }
        Ok(plan)
    }
}

fn shrink(plan: &Plan) -> Result<Plan, String> {
    let deadline = Instant::now() + SHRINK_LIMIT;
    let broken = quorate_sim::run(plan, false).broken;
    let rule = broken.ok_or("every rule holds, so there is nothing to shrink")?.rule;
    Ok(quorate_sim::shrink::shrink(plan, &rule, u64::MAX, &mut |_| Instant::now() < deadline))
}

fn body_of(plan: &Plan) -> String {
    let mut text = Vec::new();
    plan.write(&mut text).expect("writing to memory succeeds");
    serde_json::json!({ "plan": String::from_utf8_lossy(&text) }).to_string()
}
