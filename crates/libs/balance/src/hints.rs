//! Options of a single call, in the extensions of a [`tonic::Request`], and information about it
//! in the extensions of the response.

use std::sync::Arc;

use http::Extensions;

/// The key for consistent hashing: calls with the same key go to the same endpoint while
/// it is available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKey(pub u64);

impl HashKey {
    /// The key for some bytes, such as a user's name: their XXH3 hash.
    #[must_use]
    pub fn of(bytes: impl AsRef<[u8]>) -> Self {
        Self(xxhash_rust::xxh3::xxh3_64(bytes.as_ref()))
    }
}

/// Whether this call waits until an endpoint is available, however long that takes; limit it with
/// a deadline. Otherwise it fails as soon as all endpoints have failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitForReady(pub bool);

/// The address to use if it is available, whatever the policy chooses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prefer(pub Arc<str>);

/// Addresses to use only if there are no others: those at which an earlier attempt failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Avoid(pub Vec<Arc<str>>);

/// The endpoint that sent a response; in the extensions of the [`tonic::Response`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServedBy {
    /// The endpoint's id.
    pub id: Arc<str>,
    /// Its address.
    pub address: Arc<str>,
}

/// The options of a call, borrowed from different places.
#[derive(Clone, Copy, Debug, Default)]
pub struct Hints<'a> {
    /// The hash of the [`HashKey`].
    pub key: Option<u64>,
    /// `None` means the balancer's default.
    pub wait_for_ready: Option<bool>,
    /// As [`Prefer`].
    pub prefer: Option<&'a str>,
    /// As [`Avoid`].
    pub avoid: &'a [Arc<str>],
}

impl<'a> Hints<'a> {
    pub(crate) fn of(extensions: &'a Extensions) -> Self {
        Self {
            key: extensions.get::<HashKey>().map(|key| key.0),
            wait_for_ready: extensions.get::<WaitForReady>().map(|waits| waits.0),
            prefer: extensions.get::<Prefer>().map(|Prefer(address)| &**address),
            avoid: extensions.get::<Avoid>().map(|avoid| &*avoid.0).unwrap_or_default(),
        }
    }
}
