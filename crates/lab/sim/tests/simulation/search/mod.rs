//! Runs the search across features, and replays the recorded logs (`docs/internals/search.md`).

mod isolation;
mod recorded;
mod seeds;
