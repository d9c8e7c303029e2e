//! Structured concurrency: a tree of tasks that is cancelled and joined as a whole when it is
//! dropped, fails or reaches its deadline.
//!
//! Every task belongs to a [`Scope`], and every scope except the root to another one. When a scope
//! ends, everything below it ends too, and [`Scope::join`] returns only when all tasks have ended
//! and every cleanup has been run. No task is lost, and no failure or panic is ignored: the
//! [`Outcome`] has the first one.
//!
//! # How a task ends
//!
//! | spawned with | cancelled before it began | cancelled later |
//! |---|---|---|
//! | [`Scope::spawn`] | is not started | is dropped at its current await |
//! | [`Scope::spawn_with`] | is not started | is notified through its [`Task`]; dropped after the grace period |
//! | [`Task::cleanup`] | is run | is run, for at most the cleanup limit |
//! | [`Task::uncancellable`] | | continues to its end, which `join` waits for and reports |
//!
//! A task that never awaits cannot be stopped: `join` waits for it.
//!
//! # What cancels a scope
//!
//! | cause | [`Reason`] | scope of the cancellation |
//! |---|---|---|
//! | [`Scope::cancel`], [`Scope::close`] | `Requested` | the scope and everything below |
//! | [`Scope::with_deadline`] | `Deadline` | the scope and everything below |
//! | the scope, or a `join` of it, is dropped | `Dropped` | the scope and everything below; does not block |
//! | a task fails or panics, a cleanup panics or takes too long | `Failed` | the whole tree, up to the next scope that is [`Scope::contained`] |
//!
//! The parent's `join` also waits for dropped scopes. The guarantees end with the tokio runtime:
//! its shutdown drops every task and runs no cleanup.
//!
//! The rules are those of structured concurrency: Sústrik's essay of that name (2016), Trio's
//! nurseries and cancel scopes (N. J. Smith, 2018), and Kotlin's `supervisorScope` for
//! containment.
//!
//! ```
//! use quorate_resilience::{layers::scope::{Reason, Scope}, Duration};
//! use tokio::time::Instant;
//!
//! # #[tokio::main(flavor = "current_thread")] async fn main() {
//! let scope = Scope::new().with_deadline(Instant::now() + Duration::from_secs(30));
//! let (sender, mut receiver) = tokio::sync::mpsc::channel(4);
//!
//! // Dropped at its await when the scope is cancelled.
//! let sum = scope.spawn("sum", async { Ok::<_, std::io::Error>(40 + 2) });
//! // Sees the cancellation; has a cleanup that always runs, and a step that is not cancelled.
//! scope.spawn_with("proposer", async move |task| {
//!     let goodbye = sender.clone();
//!     task.cleanup("say goodbye", async move { drop(goodbye.send("goodbye").await) });
//!     let applied = task.uncancellable("propose", async { 7 }).await;
//!     task.cancelled().await;
//!     drop(sender.send(if applied == 7 { "applied" } else { "lost" }).await);
//! });
//! assert_eq!(sum.await, Some(42));
//!
//! let outcome = scope.close("the example ends").await;
//! assert_eq!(outcome.cancelled, Some(Reason::Requested("the example ends".into())));
//! assert_eq!((outcome.counts.done, outcome.counts.cleanups), (2, 1));
//! assert!(outcome.failure.is_none());
//! assert_eq!(receiver.recv().await, Some("applied"));
//! assert_eq!(receiver.recv().await, Some("goodbye"));
//! # }
//! ```

mod caught;
mod node;
mod outcome;
mod output;
mod run;
mod tree;

#[cfg(test)]
mod tests;

pub use outcome::{Cause, Counts, Failure, Outcome, Reason};
pub use output::{Returned, TaskOutput};
pub use tree::{Handle, Scope, Task};
