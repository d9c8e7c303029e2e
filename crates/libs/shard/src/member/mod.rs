//! A member of a set: it runs the protocol's state machine against the cluster and the application.
//!
//! `handle.rs` is what the application calls, and `handler.rs` what it implements. One task for each
//! member keeps its session (`membership.rs`) and carries out its decisions (`work.rs`).

mod builder;
mod error;
mod handle;
mod handler;
mod membership;
mod shared;
mod work;

pub use builder::MemberBuilder;
pub use error::Error;
pub use handle::{Member, NotOwner, ShardGuard};
pub use handler::{Grant, Handler};
