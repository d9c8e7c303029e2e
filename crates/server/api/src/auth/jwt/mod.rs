//! Verifies the JWTs that this node receives, and keeps their issuers' keys current (decision 58).
//!
//! The log never holds a JWT: a command carries only the subject and the expiry. No call waits for an issuer.

mod limits;
pub(crate) mod precheck;
pub(crate) mod refresh;
pub(crate) mod verifier;
