//! The guarantees of each service while nodes fail.

pub(crate) mod bank;
pub(crate) mod events;
pub(crate) mod guards;
pub(crate) mod live_queries;
pub(crate) mod locks;
pub(crate) mod put_streams;
pub(crate) mod queries;
pub(crate) mod reads;
pub(crate) mod registry;
pub(crate) mod shards;
pub(crate) mod stack;
pub(crate) mod watches;
