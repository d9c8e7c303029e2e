//! Compares columns with the events behind them.
//!
//! `sample` infers a source from some events. `inspect` reports what a running query's sources miss.
//! Both read JSON one level at a time through `json`, apart from the decoder, which they must not slow.

mod averages;
mod inspect;
mod json;
mod sample;
#[cfg(test)]
mod tests;

pub use inspect::Inspector;
pub use sample::Sample;
