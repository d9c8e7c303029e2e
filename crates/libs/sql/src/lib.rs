//! Continuous SQL over events, in the dialect of Apache Flink. `docs/reference/sql.md` is the
//! reference.
//!
//! A [`Catalog`] turns text into a [`Query`], and an [`Engine`] runs it on the operators of
//! `quorate-dataflow`. Nothing here reads a clock, a file or the network: the same events give the same
//! rows in the same order.

mod bind;
mod decimal;
mod decode;
mod engine;
mod error;
mod explain;
mod expr;
mod flink;
mod infer;
mod lookup;
mod pace;
mod parse;
mod passes;
mod plan;
mod query;
mod rewrite;
mod source;
mod value;
mod zone;

pub use bind::{Catalog, Statement, may_follow_time};
pub use decimal::Decimal;
pub use decode::Event;
pub use engine::{Counts, Engine, KeyedChange, Limits, Pushed, RunError, ViewRows, encode_key};
pub use error::{Expected, SqlError, SqlErrorKind, suggest};
pub use expr::{Argument, write_row};
pub use flink::Untranslatable;
pub use infer::{Inspector, Sample};
pub use lookup::{KeyError, StoredView, ViewInput};
pub use pace::{Pace, Usage};
pub use parse::statement::{Object, defined_by, is_read_only, is_stored};
pub use parse::{Piece, split};
pub use passes::Pass;
pub use plan::SEMANTICS;
pub use query::Query;
pub use quorate_dataflow::{Backend, Change, ChangeKind, MemoryBackend, Page, RowChange};
pub use source::{Partition, Selection};
pub use value::{Column, MapKind, Row, Type, Value};
