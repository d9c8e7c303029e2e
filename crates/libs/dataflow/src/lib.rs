//! Stream processing: operators, windows by event time, and back-pressure.
//!
//! An [`Operator`] is a state machine: events and watermarks go in, results come out. It needs no
//! runtime and no clock. [`Flow`] runs operators over any `Stream`, and [`channel`] connects tasks
//! through a buffer that is bounded in bytes. `docs/guides/dataflow.md` is the guide.
//!
//! The model of time follows Akidau et al., "The Dataflow Model" (VLDB 2015), with the boundaries of
//! Apache Flink.
//!
//! ```
//! use core::time::Duration;
//! use quorate_dataflow::{Operator, Record, Sum, WindowAggregate, Windows};
//!
//! let mut totals = WindowAggregate::new(Windows::tumbling(Duration::from_secs(1)), Sum);
//! let mut out = Vec::new();
//! totals.event(Record::new('a', 200, 3), &mut out)?;
//! totals.event(Record::new('a', 100, 4), &mut out)?;
//! totals.advance(1_000, &mut out);
//! assert_eq!(out[0].row.value, 7);
//! assert!(totals.event(Record::new('a', 300, 5), &mut out).is_err(), "the window is closed");
//! # Ok::<(), quorate_dataflow::Late<Record<char, i32>>>(())
//! ```

mod aggregate;
mod backend;
mod channel;
mod data;
mod flow;
mod join;
mod map;
mod operator;
mod session;
mod state;
#[cfg(test)]
mod tests;
mod watermark;
mod weigh;
mod window;

pub use aggregate::{Aggregate, Count, KeyedAggregate, Reduce, Retract, Sum};
pub use backend::{Backend, Cache, MemoryBackend, Page, RowChange, StoredRow};
pub use channel::{BUFFER_BYTES, Closed, Receiver, Sender, channel};
pub use data::{CheckpointError, Data};
pub use flow::{Aligned, Events, Flow, LateCount, Piped};
pub use futures_core::Stream;
pub use join::{AsOfJoin, LatestJoin};
pub use map::{Entries, State};
pub use operator::{
    Change, ChangeKind, END, Element, Late, Operator, Record, Side, Time, filter, flat_map, map,
};
pub use session::SessionAggregate;
pub use state::{Part, Setting, Stateful};
pub use watermark::{IdleTimeout, Watermarks};
pub use weigh::Weigh;
pub use window::{Window, WindowAggregate, Windowed, Windows};
