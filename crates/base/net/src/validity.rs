//! Checks whether a certificate would be accepted at a given time.

use rustls::{
    client::{WebPkiServerVerifier, danger::ServerCertVerifier as _},
    pki_types::{ServerName, UnixTime},
    sign::CertifiedKey,
};

use crate::files::{Origin, identity, provider, roots};
use quorate_types::Duration;

/// Whether a client that trusts `ca` would accept a node with the certificate and key `own` (in
/// PEM) under `name` at the time `at` since the Unix epoch.
#[must_use]
pub fn is_valid_for(ca: &[u8], own: (&[u8], &[u8]), name: &str, at: Duration) -> bool {
    let origin = Origin::Given("certificate");
    let verified = || {
        let own = identity((own.0, origin), (own.1, origin)).ok()?;
        let trusted = roots(ca, origin).ok()?;
        let verifier = WebPkiServerVerifier::builder_with_provider(trusted, provider());
        let name = ServerName::try_from(name).ok()?;
        let (first, rest) = own.chain.split_first()?;
        let at = UnixTime::since_unix_epoch(at);
        verifier.build().ok()?.verify_server_cert(first, rest, &name, &[], at).ok()?;
        CertifiedKey::from_der(own.chain, own.key, &provider()).ok()
    };
    verified().is_some()
}
