//! Lets the caller pause or end long work. It never changes a result.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Work is reported after about so many steps.
pub(crate) const REPORT_STEPS: u64 = 256;

/// What planning or an engine reports.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    /// The steps since the last report, of about 100 ns each. A large operation that cannot be
    /// divided, such as matching a pattern, is reported before it begins.
    pub steps: u64,
    /// An estimate of the memory in use, in bytes.
    pub bytes: usize,
}

/// A function that planning and engines call after every small piece of work.
///
/// It may block while other work has its turn. If it returns false, the work ends with an error, and
/// so does all later work with a clone of this value. The default always continues.
#[derive(Clone, Default)]
pub struct Pace(Option<Arc<Hook>>);

struct Hook {
    proceed: Box<dyn Fn(Usage) -> bool + Send + Sync>,
    stopped: AtomicBool,
}

impl Pace {
    /// `proceed` is called about every 25 µs of work, so it must be fast.
    pub fn new(proceed: impl Fn(Usage) -> bool + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(Hook { proceed: Box::new(proceed), stopped: AtomicBool::new(false) })))
    }

    /// Whether the work may continue.
    pub(crate) fn report(&self, steps: u64, bytes: usize) -> bool {
        if let Some(hook) = &self.0
            && !self.has_stopped()
            && !(hook.proceed)(Usage { steps, bytes })
        {
            hook.stopped.store(true, Relaxed);
        }
        !self.has_stopped()
    }

    /// Becomes a clone of `other`, unless it has a function already.
    pub(crate) fn follow(&mut self, other: &Self) {
        if self.0.is_none() {
            self.clone_from(other);
        }
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.0.as_ref().is_some_and(|hook| hook.stopped.load(Relaxed))
    }
}

impl fmt::Debug for Pace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pace").field("stopped", &self.has_stopped()).finish_non_exhaustive()
    }
}
