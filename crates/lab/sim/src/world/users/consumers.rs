//! Sends the commands of consumer groups to any node. Some arrive after the timeout of their
//! deliveries.

use crate::world::{World, WorldEvent, actors::groups::command, state::Phase};
use quorate_types::{Duration, Rng};

impl World {
    pub(in crate::world) fn groups_due(&mut self, mut rng: Rng) {
        if self.phase != Phase::Faults {
            return;
        }
        let node = rng.below(self.plan.settings.nodes) as usize;
        let op = Box::new(command(&self.checks.groups.deliveries(), &mut rng));
        let longest = Duration::from_millis(if rng.below(8) == 0 { 1_500 } else { 10 });
        let delay = rng.between(Duration::ZERO, longest);
        self.after(delay, WorldEvent::Proposes { node, op });
        let pause = rng.between(Duration::ZERO, Duration::from_millis(60));
        self.after(pause, WorldEvent::GroupsDue(rng));
    }
}
