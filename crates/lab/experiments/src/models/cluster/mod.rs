//! Three members made of the shipped Raft core, log and state machine, and a client that appends
//! orders. Unlike in a plan of the simulator, a fault strikes at a stage of one order, the client may
//! misread a timeout, and a disk may ignore a sync.

mod check;
mod member;
mod run;
mod scenario;

pub(crate) use scenario::Cluster;
