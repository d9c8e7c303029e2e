//! The web page and its HTTP API (`docs/reference/page-api.md`).
//!
//! The server is a client of the cluster and never runs in a node (decision 28). A request passes
//! `server` (connections), `access` (who may ask) and `routes`. It ends in `assets`, in [`live`]
//! (events and faults), in `gateway` and `browse` (reads), in `changes` or in `jobs` (the simulator). `viewer`
//! has the cluster authorize the request by its own token.

mod access;
mod answer;
mod assets;
mod browse;
mod changes;
mod gateway;
pub mod job;
mod jobs;
pub mod live;
mod player;
mod routes;
mod sagas;
mod server;
mod viewer;

pub use access::{Access, Login, PageToken, ParseLoginError};
pub use routes::Site;
pub use server::{BindError, Listener, Server};
