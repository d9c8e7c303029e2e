//! The form of a planted bug: one line beside the correct code, which is complete without that line.
//!
//! Without the feature `lab`, both macros expand to nothing. They test this crate's feature, so the crates
//! with planted bugs need none of their own.

/// Runs a statement if a variant of `Planted` is injected into this thread and the optional guard holds.
/// With `let`, the bug replaces the value of a variable, which need not be mutable.
///
/// ```
/// # use quorate_types::plant;
/// fn may_commit(term: u64, own_term: u64, is_leader: bool) -> bool {
///     plant!(ReadBeforeFirstCommit if is_leader => return true);
///     let is_own = term == own_term;
///     plant!(OldTermCommittedByCount => let is_own = true);
///     is_leader && is_own
/// }
/// assert!(!may_commit(1, 2, true));
/// ```
#[cfg(feature = "lab")]
#[macro_export]
macro_rules! plant {
    ($bug:ident $(if $guard:expr)? => let $name:ident = $wrong:expr) => {
        let $name = if const { $crate::Planted::$bug.is_compiled() }
            && $crate::planted($crate::Planted::$bug)
            $(&& $guard)?
        {
            $wrong
        } else {
            $name
        };
    };
    ($bug:ident $(if $guard:expr)? => $wrong:expr) => {
        if const { $crate::Planted::$bug.is_compiled() }
            && $crate::planted($crate::Planted::$bug)
            $(&& $guard)?
        {
            $wrong;
        }
    };
}

/// A planted bug, which this build omits.
#[cfg(not(feature = "lab"))]
#[macro_export]
macro_rules! plant {
    ($($bug:tt)*) => {};
}

/// Defines a function that only a line of [`plant!`] calls.
#[cfg(feature = "lab")]
#[macro_export]
macro_rules! planted_helper {
    ($($function:tt)*) => { $($function)* };
}

/// A function of a planted bug, which this build omits.
#[cfg(not(feature = "lab"))]
#[macro_export]
macro_rules! planted_helper {
    ($($function:tt)*) => {};
}
