//! Checks JSON Web Tokens (JWTs) against the keys of their issuer, and reads those keys (decision 58).
//!
//! The algorithms are fixed and asymmetric, and `jsonwebtoken` verifies the signatures. Only
//! [`testing`] has a clock or a socket: the request layer caches and limits the checks, and the
//! assembly fetches the keys.

mod address;
mod fault;
mod keys;
mod provider;
pub mod testing;
#[cfg(test)]
mod tests;
mod token;

pub use address::{Address, AddressError};
pub use fault::quoted;
pub use keys::{DOCUMENT_BYTES_MAX, KeySet, KeySetError, check_micros, hash, read_keys};
pub use token::{Claims, Jwt, TOKEN_BYTES_MAX, claimed_caller, is_jwt};
