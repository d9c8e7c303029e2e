//! Chooses a random endpoint.

use std::sync::Arc;

use super::{Backend, Candidates, PickInfo, Picker, Policy};

/// Chooses endpoints with equal probability. Ignores the load: mainly for comparisons, and for
/// many independent callers with few calls each.
#[derive(Clone, Copy, Debug, Default)]
pub struct Random;

impl Policy for Random {
    fn name(&self) -> &'static str {
        "random"
    }

    fn picker(&self, _: &Candidates<'_>) -> Box<dyn Picker> {
        Box::new(Any)
    }
}

#[derive(Debug)]
struct Any;

impl Picker for Any {
    fn pick(&self, ready: &[Arc<Backend>], call: &PickInfo) -> usize {
        call.below(ready.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::testing::{backends, picked};

    #[test]
    fn each_comes_up_about_as_often() {
        for (place, count) in picked(&Random, &backends(10), 100_000, 1).into_iter().enumerate() {
            // The standard deviation is 95.
            assert!(count.abs_diff(10_000) < 500, "{place}: {count}");
        }
    }
}
