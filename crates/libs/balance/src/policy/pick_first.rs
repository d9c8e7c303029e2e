//! Uses the first endpoint that works.

use std::sync::Arc;

use super::{Backend, Candidates, Connects, PickInfo, Picker, Policy};

/// Uses the first endpoint that accepts a connection, in the resolver's order, until the
/// connection is lost. If connecting takes long, the next endpoint is tried as well.
#[derive(Clone, Copy, Debug, Default)]
pub struct PickFirst;

impl Policy for PickFirst {
    fn name(&self) -> &'static str {
        "pick_first"
    }

    fn connects(&self) -> Connects {
        Connects::One
    }

    fn warms_up(&self) -> bool {
        false
    }

    fn picker(&self, _: &Candidates<'_>) -> Box<dyn Picker> {
        Box::new(First)
    }
}

#[derive(Debug)]
struct First;

impl Picker for First {
    fn pick(&self, _: &[Arc<Backend>], _: &PickInfo) -> usize {
        0
    }
}
