//! The commands that replay an archive: a base and the entries after it give the state that the
//! cluster had, byte for byte. None of them changes the archive or needs the cluster.

mod describe;
mod erasures;
mod fault;
mod follow;
mod log;
mod point;
mod promote;
mod restore;
mod standby;
mod state;
mod verify;

pub(crate) use follow::FollowArgs;
pub(crate) use log::LogArgs;
pub(crate) use promote::PromoteArgs;
pub(crate) use restore::RestoreArgs;
pub(crate) use verify::VerifyArgs;
