//! Records a simulation as a scene for the web page. Recording only reads, so it changes no run.

pub(crate) mod calls;
mod film;
mod shapes;

pub(crate) use calls::calls;
pub(crate) use film::Film;
pub(crate) use shapes::fault;
pub use shapes::{member_card, raft_message};
