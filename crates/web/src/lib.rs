//! The web page and its HTTP API.

pub mod live;
