//! Checks shards (rules S1 to S8) at every change of a row, with a model that shares no code with the
//! assigner. It never predicts a decision: it checks that each one is allowed, and needed.

mod loads;
mod rules;
mod shadow;
mod table;

pub(crate) use rules::{Model as ShardModel, SHARD_SERVICE, SHARD_SET};
pub(crate) use shadow::Shards;
