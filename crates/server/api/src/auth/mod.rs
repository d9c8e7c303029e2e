//! Applies the permissions of the state machine to calls, before they cost anything (decision 37).

pub(crate) mod authorizer;
mod buckets;
pub(crate) mod denials;
pub(crate) mod guard;
pub(crate) mod jwt;
pub(crate) mod passwords;
pub(crate) mod principal;
pub(crate) mod rates;
mod recent;
