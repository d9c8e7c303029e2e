//! Limits on the work of one command, counted while it runs.
//!
//! A deletion or transaction over ranges is a small request, but its work is as large as the
//! ranges, and every node does it at the same entry. So each key that is read or changed counts,
//! and a command that exceeds its budget is rejected and undone. The count depends only on the
//! state, never on caches or on how rows are stored, so that all nodes reject the same commands.

use crate::core::{limits::RESULT_BYTES_MAX, settings::Limits};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    kv::v1::WriteLimits,
    refusal,
};
use quorate_types::plant;

/// The maximum number of bytes of keys and names that an entry releases.
const RELEASED_BYTES_MAX: usize = 1 << 20;

/// How many times larger than its encoding a result of small keys is in memory, approximately.
const RESULT_MEMORY_FACTOR: usize = 4;

/// The remaining budget of a command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    limits: Limits,
    keys: u64,
    bytes: u64,
    /// For a write of keys: how much more its own entry may delete.
    direct: Option<Limits>,
    /// How many keys each pending deletion counts as; 0 unless the command is a wide transaction.
    keys_per_pending: u64,
    /// The memory of the command's result, in bytes.
    returned: usize,
    result: ResultForm,
    /// The most encoded bytes of that result. It may take [`RESULT_MEMORY_FACTOR`] times as much memory.
    result_max: usize,
}

/// Work that was counted against a budget.
pub(crate) struct Spent {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
}

/// How a write of keys returns keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResultForm {
    /// In its outcome, or it is refused.
    Whole,
    /// In its outcome, as long as they fit.
    WholeSoFar,
    /// They do not fit, so the outcome is an outline (`kv/outline.rs`).
    Outline,
}

impl Budget {
    pub(crate) const fn new(limits: Limits) -> Self {
        let result = ResultForm::Whole;
        let result_max = RESULT_BYTES_MAX;
        Self {
            limits,
            keys: 0,
            bytes: 0,
            direct: None,
            keys_per_pending: 0,
            returned: 0,
            result,
            result_max,
        }
    }

    /// The budget of a write of keys, whose deletions beyond `direct` are logical (decision 63).
    pub(crate) const fn large(
        WriteLimits { keys, bytes, .. }: WriteLimits,
        direct: Limits,
    ) -> Self {
        Self { direct: Some(direct), ..Self::new(Limits { keys, bytes, ..direct }) }
    }

    pub(crate) const fn is_large(&self) -> bool {
        self.direct.is_some()
    }

    /// This budget after deleting so many keys in the entry itself; `None` if they are too many.
    pub(crate) fn after_direct(mut self, keys: u64, bytes: u64) -> Option<Self> {
        plant!(BudgetNotCounted => return Some(self));
        if let Some(left) = &mut self.direct {
            // A deleted key counts as read and as changed.
            left.keys = left.keys.checked_sub(2 * keys)?;
            left.bytes = left.bytes.checked_sub(bytes)?;
        }
        Some(self)
    }

    /// The budget of a wide transaction: its own entry may delete as much as `direct` allows, and each
    /// pending deletion counts as so many keys, because each operation reads them all.
    pub(crate) const fn widen(&mut self, direct: Limits, keys_per_pending: u64) {
        self.direct = Some(direct);
        self.keys_per_pending = keys_per_pending;
    }

    /// Counts pending deletions.
    pub(crate) const fn spend_pending(&mut self, count: u64) {
        self.keys = self.keys.saturating_add(count * self.keys_per_pending);
    }

    /// Lets a large write omit the keys of its result, instead of being refused for them, if it has
    /// more than `result_max` bytes.
    pub(crate) const fn allow_outline(&mut self, result_max: usize) {
        if self.is_large() {
            self.result = ResultForm::WholeSoFar;
            self.result_max = result_max;
        }
    }

    /// Whether the result has no keys.
    pub(crate) fn is_outline(&self) -> bool {
        self.result == ResultForm::Outline
    }

    /// Omits the keys of the result from now on; `false` if that is not allowed.
    pub(crate) fn begin_outline(&mut self) -> bool {
        if self.result == ResultForm::WholeSoFar {
            self.result = ResultForm::Outline;
        }
        self.is_outline()
    }

    /// Whether an outcome stays as it is, instead of becoming an outline.
    pub(crate) fn fits_outcome(&self, outcome: &impl prost::Message) -> bool {
        match self.result {
            ResultForm::Whole => true,
            ResultForm::WholeSoFar => outcome.encoded_len() <= self.result_max,
            ResultForm::Outline => false,
        }
    }

    /// Counts the memory of keys in the result. A large budget does not bound it otherwise.
    pub(crate) fn add_result(&mut self, bytes: usize) -> Result<(), Refusal> {
        let checked = self.expect_result(bytes);
        self.returned += bytes;
        checked
    }

    /// Begins an outline, or else refuses, if the result cannot take so much more memory.
    pub(crate) fn expect_result(&mut self, bytes: usize) -> Result<(), Refusal> {
        let Err(refusal) = self.check_result(bytes) else { return Ok(()) };
        if self.begin_outline() { Ok(()) } else { Err(refusal) }
    }

    /// Refuses a large write whose result cannot take so much more memory.
    pub(crate) fn check_result(&self, bytes: usize) -> Result<(), Refusal> {
        let limit = self.result_max * RESULT_MEMORY_FACTOR;
        if !self.is_large() || self.returned + bytes <= limit {
            return Ok(());
        }
        let message = format!(
            "the keys and values that the request returns need more than {limit} bytes: ask for \
             less in one request"
        );
        Err(refusal(Reason::TooLarge, message).with("exceeded", "result").with("limit", limit))
    }

    /// Counts keys that are read or changed, and bytes that are read. Returns `false` once the
    /// budget is exceeded; the caller then stops, and its result is discarded.
    #[must_use]
    pub(crate) fn spend(&mut self, keys: u64, bytes: usize) -> bool {
        self.keys = self.keys.saturating_add(keys);
        self.bytes = self.bytes.saturating_add(bytes as u64);
        !self.is_exceeded()
    }

    /// The keys and bytes that were counted since an earlier copy of this budget was made.
    pub(crate) const fn spent_since(&self, earlier: &Self) -> Spent {
        Spent { keys: self.keys - earlier.keys, bytes: self.bytes - earlier.bytes }
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        plant!(BudgetNotCounted => return false);
        self.keys > self.limits.keys || self.bytes > self.limits.bytes
    }

    /// Rejects a command that exceeded its budget, and a result that is too large to send and keep.
    pub(crate) fn check(&self, result_bytes: usize) -> Result<(), Refusal> {
        if let Some(refusal) = self.refusal() {
            return Err(refusal);
        }
        if result_bytes <= RESULT_BYTES_MAX {
            return Ok(());
        }
        let message = format!(
            "the result has {result_bytes} bytes; the limit is {RESULT_BYTES_MAX}: ask for less in \
             one request"
        );
        let refusal = refusal(Reason::TooLarge, message);
        Err(refusal.with("bytes", result_bytes).with("limit", RESULT_BYTES_MAX))
    }

    /// The refusal for a command that exceeded its budget.
    fn refusal(&self) -> Option<Refusal> {
        if !self.is_exceeded() {
            return None;
        }
        let Limits { keys, bytes, .. } = self.limits;
        let (what, limit, message) = if self.keys > keys && self.is_large() {
            ("keys", keys, format!("the request reads, writes or deletes more than {keys} keys"))
        } else if self.keys > keys {
            // A deleted key counts as read and as changed.
            let what = format!("deletes more than {} keys, or reads and writes", keys / 2);
            ("keys", keys, format!("the request {what} more than {keys}"))
        } else {
            (
                "bytes",
                bytes,
                format!("the request reads more than {bytes} bytes of keys and values"),
            )
        };
        let raise = if self.is_large() { ", or raise `quorate kv limits`" } else { "" };
        let message = format!("{message}: split it into requests over smaller ranges{raise}");
        Some(refusal(Reason::TooLarge, message).with("exceeded", what).with("limit", limit))
    }
}

/// The remaining budget of an entry for releasing what ended sessions held.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReleaseBudget {
    items: u64,
    bytes: usize,
}

impl ReleaseBudget {
    pub(crate) const fn new(items: u64) -> Self {
        Self { items, bytes: RELEASED_BYTES_MAX }
    }

    /// An unlimited budget, for a state that is not in use by a cluster yet.
    pub(crate) const fn unlimited() -> Self {
        Self { items: u64::MAX, bytes: usize::MAX }
    }

    /// Counts one item with this many bytes in its name; `false` if the release budget is used up.
    pub(crate) fn take(&mut self, bytes: usize) -> bool {
        if self.items == 0 || self.bytes == 0 {
            return false;
        }
        self.items -= 1;
        self.bytes = self.bytes.saturating_sub(bytes);
        true
    }

    /// Counts items that are released together. They may exceed the budget if any of it is left.
    pub(crate) fn take_all(&mut self, items: u64, bytes: u64) -> bool {
        let is_taken = self.take(usize::try_from(bytes).unwrap_or(usize::MAX));
        if is_taken {
            self.items = self.items.saturating_sub(items.saturating_sub(1));
        }
        is_taken
    }

    pub(crate) fn at_most(self, items: u64) -> Self {
        Self { items: self.items.min(items), ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_is_exceeded_by_keys_or_by_bytes_and_the_refusal_names_which() {
        let limits = Limits { keys: 3, bytes: 10, released: 0 };
        let mut budget = Budget::new(limits);
        assert!(budget.spend(2, 5) && budget.spend(1, 5));
        assert_eq!(budget.refusal(), None);
        let mut by_keys = budget;
        assert!(!by_keys.spend(1, 0));
        let refusal = by_keys.refusal().expect("exceeded");
        assert_eq!((&*refusal.metadata["exceeded"], &*refusal.metadata["limit"]), ("keys", "3"));
        assert!(!budget.spend(0, 1));
        let refusal = budget.refusal().expect("exceeded");
        assert_eq!((&*refusal.metadata["exceeded"], &*refusal.metadata["limit"]), ("bytes", "10"));
    }

    #[test]
    fn without_limits_nothing_is_exceeded() {
        let mut budget = Budget::new(Limits::NONE);
        assert!(budget.spend(u64::MAX, usize::MAX) && budget.spend(u64::MAX, usize::MAX));
    }
}
