//! The state store on disk: a log-structured merge tree for each table, in one file, without a journal
//! (`docs/decisions/0030-the-storage-engine.md`).
//!
//! | File | Duty |
//! |---|---|
//! | `store` | commits, purges, and the order of work in a persist |
//! | `view` | lookups and scans |
//! | `merge` | how rows get into runs, and when runs are merged |
//! | `repair` | damaged ranges, and how they are replaced |
//! | `manifest`, `checkpoint` | checkpoints in the file, and as readers |
//! | `run`, `segment`, `summary`, `block`, `filter`, `writer` | sorted rows on disk |
//! | `compression` | the blocks of events |
//! | `budget` | how much of the index and of the summaries stays in memory |
//! | `space` | free pages, and how a purge wipes them |

mod block;
mod budget;
mod checkpoint;
mod compression;
mod filter;
mod manifest;
mod merge;
mod options;
mod repair;
mod run;
mod segment;
mod space;
mod store;
mod summary;
mod view;
mod writer;

pub use budget::limit_memory;
pub use checkpoint::read_only;
pub use manifest::owner_of;
pub use options::EngineOptions;
pub use store::Engine;
