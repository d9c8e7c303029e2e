//! The budget of a search: a number of steps, which is deterministic, or until a callback stops
//! it, for the command line and its clock.

/// The number of steps between two calls of the callback.
const ASK_EVERY: u64 = 4_096;

/// The remaining budget of a search.
pub struct Budget<'a> {
    left: u64,
    spent: u64,
    stop: Option<Box<dyn FnMut() -> bool + 'a>>,
    stopped: bool,
}

impl core::fmt::Debug for Budget<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Budget")
            .field("left", &self.left)
            .field("spent", &self.spent)
            .finish_non_exhaustive()
    }
}

impl<'a> Budget<'a> {
    /// A number of steps; a step tries one operation in one state.
    #[must_use]
    pub fn steps(steps: u64) -> Self {
        Self { left: steps, spent: 0, stop: None, stopped: false }
    }

    /// Until `stop` returns `true`; it is called occasionally.
    #[must_use]
    pub fn until(stop: impl FnMut() -> bool + 'a) -> Self {
        Self { left: u64::MAX, spent: 0, stop: Some(Box::new(stop)), stopped: false }
    }

    /// Spends a step; `false` if there is none left.
    pub(crate) fn spend(&mut self) -> bool {
        if self.stopped || self.left == 0 {
            return false;
        }
        self.left -= 1;
        self.spent += 1;
        if self.spent.is_multiple_of(ASK_EVERY)
            && let Some(stop) = &mut self.stop
        {
            self.stopped = stop();
        }
        !self.stopped
    }

    /// The number of steps used.
    #[must_use]
    pub const fn spent(&self) -> u64 {
        self.spent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_ends_after_its_steps_or_when_stopped() {
        let mut budget = Budget::steps(2);
        assert!(budget.spend() && budget.spend());
        assert!(!budget.spend());
        let mut asked = 0;
        let mut budget = Budget::until(|| {
            asked += 1;
            asked == 2
        });
        let steps = std::iter::repeat_with(|| budget.spend()).take_while(|more| *more).count();
        assert_eq!(u64::try_from(steps).expect("it is small"), 2 * ASK_EVERY - 1);
    }
}
