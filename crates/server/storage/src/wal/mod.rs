//! The write-ahead log, in segments of fixed size.
//!
//! Terms, votes and entries use one FIFO queue (rule 16), with one write and one sync for
//! everything appended since the last sync. The log must never lose durable data; the state store
//! may lose its last batches, because the log can repeat them.
//!
//! `format` defines the bytes, `state` what they change, `recover` reads them at the start, `log`
//! writes them, and `reader` reads old entries for members that catch up. `salvage` rewrites a log
//! whose damage the state makes harmless, and `owner` refuses that of another member.

mod format;
#[cfg(test)]
mod fuzz;
mod log;
mod owner;
mod read_only;
mod reader;
mod recover;
mod salvage;
mod segment;
mod state;

pub use log::{Wal, WalOptions};
pub(crate) use owner::check_log_owner;
pub(crate) use read_only::ReadOnlyLog;
pub use reader::LogReader;
pub(crate) use salvage::entries_after;
pub use state::{Loaded, RecoveredLog};
