//! Verifies the JWTs that this node receives, and keeps their issuers' keys current (decision 58).

mod limits;
pub(crate) mod precheck;
pub(crate) mod refresh;
pub(crate) mod verifier;
