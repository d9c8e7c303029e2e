//! The TLS configuration of a client: the CAs that it trusts, and its own certificate if nodes
//! require one.
//!
//! Takes the contents of the files; the caller reads them.

use std::{fmt, sync::Arc};

use rustls::ClientConfig;

use crate::Error;
use quorate_net as net;

/// Certificates of a client, for [`crate::ClientBuilder::tls`].
///
/// ```no_run
/// # fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use quorate_client::{Client, Tls};
///
/// let tls = Tls::trusting(std::fs::read("quorate-data/ca.pem")?);
/// let client = Client::builder().endpoints(["127.0.0.1:7401"]).tls(tls).build()?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use]
pub struct Tls {
    ca: Vec<u8>,
    identity: Option<(Vec<u8>, Vec<u8>)>,
}

impl Tls {
    /// Trusts nodes whose certificate was signed by one of these CAs (PEM) and is valid for the
    /// host in their address.
    pub fn trusting(ca: impl Into<Vec<u8>>) -> Self {
        Self { ca: ca.into(), identity: None }
    }

    /// Presents this certificate (PEM, with intermediates) to nodes that require one. `key` is its
    /// private key (PEM).
    pub fn identity(mut self, certificate: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        self.identity = Some((certificate.into(), key.into()));
        self
    }

    pub(super) fn config(&self) -> Result<Arc<ClientConfig>, Error> {
        let own = self.identity.as_ref().map(|(cert, key)| (cert.as_slice(), key.as_slice()));
        net::client_config(&self.ca, own).map_err(|error| Error::invalid(error.to_string()))
    }
}

/// Omits the key.
impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("identity", &self.identity.is_some()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_pem_is_named_and_a_key_is_never_printed() {
        let refused = Tls::trusting("nothing").config().expect_err("no certificate");
        assert_eq!(refused.message(), "the CA: contains no certificate in PEM format");
        let tls = Tls::trusting("").identity("cert", "secret");
        assert!(!format!("{tls:?}").contains("secret"), "{tls:?}");
    }
}
