//! The planted bugs that a user can let the simulator find (decision 29).

use serde::Serialize;

use crate::plan::{Plan, draw};

/// A bug that a plan can name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Bug {
    /// Its name in plans.
    pub name: &'static str,
    /// What it does.
    pub text: &'static str,
    /// A seed whose plan finds it.
    pub seed: u64,
}

/// The bugs in the program that break a rule of the simulator.
pub const BUGS: &[Bug] = &[
    Bug { name: "vote-not-persisted", text: "A vote is not written to disk", seed: 0 },
    Bug { name: "acknowledged-before-sync", text: "The log is never synced", seed: 0 },
    Bug {
        name: "old-term-committed-by-count",
        text: "An entry of an old term is committed by counting",
        seed: 1,
    },
    Bug { name: "read-without-quorum", text: "A leader confirms reads alone", seed: 7 },
    Bug {
        name: "read-joins-earlier-round",
        text: "A read relies on heartbeats that were sent before it",
        seed: 0,
    },
    Bug { name: "retry-applied-twice", text: "A retried request is executed again", seed: 11 },
    Bug { name: "one-step-change", text: "Voters change without joint consensus", seed: 3 },
];

impl Bug {
    /// A plan that has this bug and finds it.
    #[must_use]
    pub fn plan(&self) -> Plan {
        let mut plan = draw(self.seed);
        plan.settings.bug = Some(self.name.to_owned());
        plan
    }
}
