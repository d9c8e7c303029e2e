//! How the programs `quorate`, `quorate-db` and `quorate-archive` find a cluster and their credentials.
//!
//! [`Target::find`] does that for all of them. [`companion`] has what only the last two share.

pub mod companion;
mod target;

pub use target::{
    CA_FILE, Credentials, ENDPOINTS_DEFAULT, ENDPOINTS_FILE, Error, Settings, TOKEN_FILE, Target,
    TokenSource, token_variable,
};
