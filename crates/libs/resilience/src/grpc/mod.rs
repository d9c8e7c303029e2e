//! What the balancer, the channel, the server layer and Quorate's client must know about gRPC: how
//! a call ended, whether it was sent, and the header with its deadline.

mod held;
mod marks;
mod outcome;
mod replay;
mod status;
mod timeout;

pub use held::Held;
pub use marks::{NotSent, Repeatable, Tried};
pub use outcome::{Outcome, code_in, code_of, is_refused_stream};
pub use replay::Replay;
pub use status::{CIRCUIT_OPEN, REFUSAL_DOMAIN};
pub use timeout::{set_timeout, timeout_in};

/// The common prefix of the methods of gRPC's health service.
pub const HEALTH_PATH_PREFIX: &str = "/grpc.health.v1.Health/";
