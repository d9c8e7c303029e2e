//! The OpenFeature front end. It serves the documents `[PREFIX/]flags/NAME` by flagd's sync protocol.
//!
//! Providers evaluate flags in their own process, so there is no rule engine here. The request layer
//! has validated each version when it was published. `docs/guides/flags.md` is the guide.

mod listener;
mod sync;
mod texts;

pub use listener::Frontend;
pub use quorate_proto::Codec;
use quorate_proto::erased;

/// The messages and stubs that are generated from `proto/flagd`.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]
pub mod pb {
    include!("../generated/flagd.sync.v1.rs");
}
