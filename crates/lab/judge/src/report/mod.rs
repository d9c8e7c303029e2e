//! The result of a run: its `verdict` and `story` for the terminal, and the `files` for checks, the page and CI.

mod files;
mod scene;
mod story;
mod verdict;

pub use files::ToJson;
pub(crate) use files::write_history;
pub use verdict::{Recording, Report, Verdict, junit};
