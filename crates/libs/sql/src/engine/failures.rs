//! Counts the expressions that have failed on rows which are still in the input.
//!
//! Expressions are deterministic, so the retraction of a row fails exactly where its insertion did.
//! A failure therefore counts like a row: 1 for an insertion, and -1 for a retraction. Materialize
//! treats errors in the same way. The failed value itself is NULL, as in RisingWave.

use std::collections::{BTreeMap, btree_map::Entry};

use crate::expr::EvalError;

/// The approximate size of a cause without its text, in bytes.
const CAUSE_BYTES: usize = 96;

/// What the failure of an expression does.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum OnFailure {
    /// The query stops at once, because no retraction could undo the failure.
    #[default]
    Stop,
    /// The value is NULL, and the failure counts until its row is retracted.
    Count,
    /// The value is NULL, and the failure always counts: a temporal join may have copied it.
    CountPermanently,
}

#[derive(Debug)]
struct Cause {
    count: i64,
    /// The position of the last event that added it.
    position: u64,
}

#[derive(Debug, Default)]
pub(super) struct Failures {
    pub(super) count: i64,
    /// By message. A materialized view keeps none: they quote values, and would grow with its input.
    causes: Option<BTreeMap<String, Cause>>,
    /// The size of the causes.
    pub(super) bytes: usize,
    /// The position of the current event.
    pub(super) position: u64,
}

impl Failures {
    pub(super) fn new(keeps_causes: bool) -> Self {
        Self { causes: keeps_causes.then(BTreeMap::new), ..Self::default() }
    }

    pub(super) fn add(&mut self, error: &EvalError, weight: i64) {
        self.count += weight;
        let Some(causes) = &mut self.causes else { return };
        match causes.entry(error.to_string()) {
            Entry::Vacant(entry) => {
                self.bytes += CAUSE_BYTES + entry.key().len();
                entry.insert(Cause { count: weight, position: self.position });
            }
            Entry::Occupied(entry) if entry.get().count + weight == 0 => {
                self.bytes -= CAUSE_BYTES + entry.key().len();
                entry.remove();
            }
            Entry::Occupied(entry) => {
                let cause = entry.into_mut();
                cause.count += weight;
                if weight > 0 {
                    cause.position = self.position;
                }
            }
        }
    }

    /// The position and the message of the earliest failure that remains, if causes are kept.
    pub(super) fn first(&self) -> Option<(u64, &str)> {
        let remaining = self.causes.iter().flatten().filter(|(_, cause)| cause.count > 0);
        remaining.map(|(message, cause)| (cause.position, message.as_str())).min()
    }
}
