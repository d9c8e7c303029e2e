//! Nodes that are overloaded, attacked or without a quorum.

pub(crate) mod listeners;
pub(crate) mod outages;
pub(crate) mod overload;
pub(crate) mod quorum;
pub(crate) mod shares;
pub(crate) mod unread;
