//! The state store on disk: a log-structured merge tree for each table, in one file, without a journal
//! (`docs/decisions/0030-the-storage-engine.md`).
//!
//! | File | Duty |
//! |---|---|
//! | `store` | commits, and the order of work in a persist |
//! | `view` | lookups and scans |
//! | `merge` | how rows get into runs, and when runs are merged |
//! | `manifest` | checkpoints |
//! | `run`, `segment`, `block`, `filter`, `writer` | sorted rows on disk |
//! | `space` | free pages, and how a purge wipes them |

mod block;
mod filter;
mod manifest;
mod merge;
mod options;
mod run;
mod segment;
mod space;
mod store;
mod view;
mod writer;

pub use options::EngineOptions;
pub use store::Engine;
