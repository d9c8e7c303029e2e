//! Clusters on one machine for local use: `quorate up`.

pub mod up;
