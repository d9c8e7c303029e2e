//! `quorate lab test`: runs copies of a program under aimed faults, and explains a failure (decision 86).
//!
//! `test` drives one run. It starts the `copies`, whose calls pass a `relay` and enter the `history`. For each step of
//! the `plan`, `faults` sets a `trap` in the relays. A `scenario` brings the workload and the verdict: the user's `check`,
//! or one of the `exercises`. `evidence` decides whether that verdict means anything.
//! `report` turns the history into a story and files.

mod call;
mod check;
mod cluster;
mod copies;
mod evidence;
mod exercises;
mod faults;
mod history;
mod plan;
mod process;
mod relay;
mod report;
mod rpc;
mod run;
mod scenario;
mod starter;
mod test;
mod trap;

pub use check::Check;
pub use exercises::{Exercise, Stage};
pub use plan::{Plan, PlanError};
pub use report::{Recording, Report, ToJson, Verdict, junit};
pub use starter::{Language, starter};
pub use test::{Faults, Subject, Test};
