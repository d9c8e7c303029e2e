//! One step of a saga, whose action and compensation reach the participant in either order.

use serde::Deserialize;

use super::parameters::millis;
use crate::recorder::{Ended, Finding, Recorder};
use quorate_saga::{
    Operation,
    barrier::{Decision, Mark, decide},
};
use quorate_timeline::Event;

const RUNNER: u64 = 1;
const STOCK: u64 = 2;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Saga {
    /// How long the action travels.
    #[serde(deserialize_with = "millis")]
    action_ms: u64,
    /// How long the compensation travels.
    #[serde(deserialize_with = "millis")]
    compensation_ms: u64,
    #[serde(deserialize_with = "millis")]
    timeout_ms: u64,
    barrier: bool,
}

/// The participant.
struct Stock {
    /// The barrier's row, if it has a barrier.
    mark: Option<Mark>,
    reserved: bool,
}

impl Saga {
    pub(super) fn run(&self) -> Vec<Event> {
        let mut scene = Recorder::default();
        let mut stock = Stock { mark: self.barrier.then_some(Mark::New), reserved: false };
        stock.draw(&mut scene);
        scene.card(RUNNER, "runner", "client", &[("saga", &"running")]);
        let action = scene.begin("the action", "reserve an item");
        scene.step("The runner sends the action, which reserves an item.");
        let is_in_time = self.action_ms < self.timeout_ms;
        let mut compensation = None;
        let compensated_at = self.timeout_ms + self.compensation_ms;
        for now in 0..=self.action_ms.max(compensated_at) {
            scene.now = now;
            if now == self.timeout_ms && !is_in_time {
                scene.end(action, Ended::Unknown, "no answer in time");
                compensation = Some(scene.begin("the compensation", "release the item"));
                scene.card(RUNNER, "runner", "client", &[("saga", &"compensating")]);
                scene
                    .step("The step's time is over. Its outcome is unknown, so it is compensated.");
            }
            if now == self.action_ms {
                stock.receive(&mut scene, Operation::Action);
                if is_in_time {
                    scene.end(action, Ended::Ok, "done");
                    scene.card(RUNNER, "runner", "client", &[("saga", &"completed")]);
                    break;
                }
            }
            if let Some(op) = compensation
                && now == compensated_at
            {
                stock.receive(&mut scene, Operation::Compensate);
                scene.end(op, Ended::Ok, "done");
                scene.card(RUNNER, "runner", "client", &[("saga", &"compensated")]);
            }
        }
        let finding = match (compensation, stock.reserved) {
            (Some(op), true) => Finding::Broken(
                vec![action, op],
                "took effect after its compensation, and left 1 item reserved".into(),
            ),
            (None, false) => {
                Finding::Broken(vec![action], "succeeded, but reserved nothing".into())
            }
            (Some(_), false) => {
                Finding::Held("the saga is compensated; no item is reserved".into())
            }
            (None, true) => Finding::Held("the saga is completed; its item is reserved".into()),
        };
        scene.conclude("compensated-means-undone", finding)
    }
}

impl Stock {
    fn receive(&mut self, scene: &mut Recorder, operation: Operation) {
        let mut decision = Decision::Run;
        if let Some(mark) = &mut self.mark {
            (decision, *mark) = decide(*mark, operation);
        }
        let is_action = operation == Operation::Action;
        let effect = match decision {
            Decision::Run if is_action => "It reserves the item",
            Decision::Run if self.reserved => "It releases the item",
            Decision::Run => "It finds no reservation, and succeeds",
            Decision::Skip => "The barrier finds no action to undo, and it succeeds",
            Decision::Refuse => "The barrier's row shows the compensation, so it is refused",
        };
        if decision == Decision::Run {
            self.reserved = is_action;
        }
        let name = if is_action { "action" } else { "compensation" };
        scene.message(RUNNER, STOCK, "request", name);
        self.draw(scene);
        scene.step(format!("The {name} arrives. {effect}."));
    }

    fn draw(&self, scene: &mut Recorder) {
        let row = self.mark.map_or("none", Mark::as_str);
        let reserved = u64::from(self.reserved);
        scene.card(STOCK, "stock", "participant", &[("barrier", &row), ("reserved", &reserved)]);
        scene.chart("Items", "", &[("reserved", reserved)]);
    }
}
