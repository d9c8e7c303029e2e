//! The addresses from which keys may be fetched.

use std::net::IpAddr;

use http::Uri;

use crate::fault::quoted;

/// A URL with TLS, or one on loopback: a party that can change the keys can log in as any subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// Whether the scheme is `https`.
    pub has_tls: bool,
    /// The host in lower case, without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The value of the header `Host`.
    pub authority: String,
    /// The path with the query.
    pub path: String,
}

/// Why keys may not be fetched from a URL.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The text is not a URL of HTTP.
    #[error("{} is not a URL that starts with https://", quoted(.0))]
    Malformed(String),
    /// The URL has a user or a password.
    #[error("the URL must have no user or password: use --issuer-credentials")]
    HasCredentials,
    /// The URL lacks TLS and is not on loopback.
    #[error("{} must use https, because it is not on loopback", quoted(.0))]
    Insecure(String),
}

impl Address {
    /// Parses a URL.
    ///
    /// # Errors
    /// If it is malformed, has a password, or lacks TLS and is not on loopback.
    pub fn parse(url: &str) -> Result<Self, AddressError> {
        let uri = url.parse::<Uri>().unwrap_or_default();
        let (Some(scheme @ ("http" | "https")), Some(authority)) =
            (uri.scheme_str(), uri.authority())
        else {
            return Err(AddressError::Malformed(url.to_owned()));
        };
        if authority.as_str().contains('@') {
            return Err(AddressError::HasCredentials);
        }
        let has_tls = scheme == "https";
        let host = authority.host().trim_matches(['[', ']']).to_ascii_lowercase();
        let is_loopback =
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        if !has_tls && !is_loopback {
            return Err(AddressError::Insecure(url.to_owned()));
        }
        Ok(Self {
            has_tls,
            host,
            port: authority.port_u16().unwrap_or(if has_tls { 443 } else { 80 }),
            authority: authority.to_string(),
            path: uri.query().map_or(uri.path().into(), |query| format!("{}?{query}", uri.path())),
        })
    }

    /// Whether both have the same scheme, host and port.
    #[must_use]
    pub fn has_origin_of(&self, other: &Self) -> bool {
        (self.has_tls, &self.host, self.port) == (other.has_tls, &other.host, other.port)
    }
}
