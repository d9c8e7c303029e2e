//! The result of a tree of tasks: why it was cancelled, the first failure, and how many tasks
//! ended in which way.

use std::{borrow::Cow, fmt, sync::Arc};

use thiserror::Error;

use crate::layers::BoxError;

/// The maximum number of names of uncancellable sections in an outcome.
const NAMES_MAX: usize = 16;

/// Why a scope was cancelled.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    /// It was cancelled explicitly, with this reason.
    Requested(Cow<'static, str>),
    /// Its deadline expired.
    Deadline,
    /// It was dropped, or the future that joined it.
    Dropped,
    /// The task with this name failed.
    Failed(&'static str),
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Requested(words) => f.write_str(words),
            Self::Deadline => f.write_str("the deadline expired"),
            Self::Dropped => f.write_str("the scope was dropped"),
            Self::Failed(task) => write!(f, "task {task} failed"),
        }
    }
}

/// A failed task.
#[derive(Debug, Error)]
#[error("task {task}: {cause}")]
pub struct Failure {
    /// The name of the task, or of an abandoned uncancellable section.
    pub task: &'static str,
    /// How it failed.
    pub cause: Cause,
}

/// How a task failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum Cause {
    /// It returned an error.
    #[error(transparent)]
    Error(BoxError),
    /// It panicked, with this message.
    #[error("panicked: {0}")]
    Panicked(String),
    /// The cleanup with this name exceeded its time limit and was dropped.
    #[error("cleanup {0} took too long")]
    CleanupLate(&'static str),
    /// The cleanup with this name panicked.
    #[error("cleanup {0} panicked: {1}")]
    CleanupPanicked(&'static str, String),
}

/// How many tasks ended in which way since the scope was created, including the scopes below it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// Completed, even if they were cancelled and stopped voluntarily.
    pub done: u64,
    /// Returned an error.
    pub failed: u64,
    /// Panicked.
    pub panicked: u64,
    /// Were dropped at an await, as described at [`super::Scope::spawn`].
    pub cancelled: u64,
    /// Did not end within the grace period and were dropped.
    pub aborted: u64,
    /// Were spawned after the scope was cancelled or closed, and never started.
    pub not_started: u64,
    /// Completed cleanups.
    pub cleanups: u64,
    /// Cleanups that panicked or exceeded their time limit.
    pub cleanups_failed: u64,
    /// Uncancellable sections that ended after the cancellation.
    pub uncancellable: u64,
}

/// The result of a scope and everything below it.
#[derive(Debug)]
#[must_use = "it contains the failures"]
#[non_exhaustive]
pub struct Outcome {
    /// The first reason for which the scope was cancelled; its own, or that of an ancestor.
    pub cancelled: Option<Reason>,
    /// The first failure of a task, except for those below a contained scope.
    pub failure: Option<Arc<Failure>>,
    /// How the tasks ended.
    pub counts: Counts,
    /// The names of the first 16 uncancellable sections that ended after the cancellation.
    pub uncancellable: Vec<&'static str>,
}

impl Outcome {
    /// Whether all tasks completed without being cancelled or failing.
    #[must_use]
    pub const fn is_ok(&self) -> bool {
        self.cancelled.is_none() && self.failure.is_none()
    }
}

/// How a task ended.
#[derive(Debug)]
pub(super) enum Ended {
    Done,
    Failed(BoxError),
    Panicked(String),
    Cancelled,
    Aborted,
    NotStarted,
}

/// The statistics of a scope's tasks.
#[derive(Clone, Debug, Default)]
pub(super) struct Tally {
    pub(super) counts: Counts,
    pub(super) uncancellable: Vec<&'static str>,
    pub(super) failure: Option<Arc<Failure>>,
}

impl Tally {
    pub(super) const fn ended(&mut self, ended: &Ended) {
        let counts = &mut self.counts;
        let count = match ended {
            Ended::Done => &mut counts.done,
            Ended::Failed(_) => &mut counts.failed,
            Ended::Panicked(_) => &mut counts.panicked,
            Ended::Cancelled => &mut counts.cancelled,
            Ended::Aborted => &mut counts.aborted,
            Ended::NotStarted => &mut counts.not_started,
        };
        *count += 1;
    }

    pub(super) fn waited_for(&mut self, section: &'static str) {
        self.counts.uncancellable += 1;
        if self.uncancellable.len() < NAMES_MAX {
            self.uncancellable.push(section);
        }
    }
}
