//! Runs the search across features, and replays the recorded logs (`docs/internals/search.md`).

mod recorded;
mod seeds;
