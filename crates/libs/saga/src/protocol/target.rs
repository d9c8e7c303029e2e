//! The URLs of steps, and whether an allowed prefix covers one.
//!
//! The parser refuses what servers interpret differently: user names, escapes, `;`, and empty or
//! dot segments in the path. So a path that starts with the allowed segments stays below them.

use core::{fmt, str::FromStr};

use super::text::{Invalid, consists_of, named};

named! {
    /// How a participant is called.
    Scheme {
        /// POST with HTTP/1.1.
        Http = "http",
        /// The same with TLS.
        Https = "https",
        /// A unary gRPC call.
        Grpc = "grpc",
        /// The same with TLS.
        Grpcs = "grpcs",
        /// A [`Participant`](crate::Participant) in the runner's process; the host is its name.
        Local = "local",
    }
}

impl Scheme {
    pub(crate) const fn has_tls(self) -> bool {
        matches!(self, Self::Https | Self::Grpcs)
    }

    pub(crate) const fn is_grpc(self) -> bool {
        matches!(self, Self::Grpc | Self::Grpcs)
    }
}

/// A parsed URL: `SCHEME://HOST[:PORT][/PATH][?QUERY]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    scheme: Scheme,
    /// The host and port as given, in lower case.
    authority: String,
    host: String,
    port: u16,
    /// The path with the query; starts with a slash.
    path: String,
}

impl Target {
    /// How it is called.
    #[must_use]
    pub const fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// The host in lower case; an IPv6 address has no brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port; by default 443 with TLS, and else 80.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// The path with the query. It starts with a slash.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Whether `other` has the same scheme, host and port, and starts with this path's segments.
    /// With a query, only the same path and query are covered.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let rest = other.path.strip_prefix(self.path.trim_end_matches('/'));
        let is_below = !self.path.contains('?')
            && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '?']));
        self.has_origin_of(other) && (is_below || self.path == other.path)
    }

    /// Refuses a host or a port that no call can reach.
    pub(crate) fn check_address(&self) -> Result<(), Invalid> {
        let Self { scheme, host, port, .. } = self;
        let address = match scheme {
            Scheme::Local => return Ok(()),
            _ if host.contains(':') => format!("[{host}]:{port}"),
            _ => format!("{host}:{port}"),
        };
        quorate_types::check_address(&address)
            .map_err(|fault| Invalid(format!("in the URL \"{self}\", {fault}")))
    }

    pub(crate) fn authority(&self) -> &str {
        &self.authority
    }

    /// Whether both cover the same URLs.
    pub(crate) fn is_same_prefix(&self, other: &Self) -> bool {
        self.covers(other) && other.covers(self)
    }

    pub(crate) fn has_origin_of(&self, other: &Self) -> bool {
        (self.scheme, &self.host, self.port) == (other.scheme, &other.host, other.port)
    }
}

impl FromStr for Target {
    type Err = Invalid;

    fn from_str(url: &str) -> Result<Self, Invalid> {
        if url.contains('@') {
            // It may contain a password, so it is not quoted.
            return Err(Invalid("a URL must not contain `@`, a user or a password".to_owned()));
        }
        let invalid = |why: &str| Invalid(format!("the URL {url:?} {why}"));
        let (scheme, rest) = url
            .split_once("://")
            .and_then(|(scheme, rest)| Some((Scheme::named(scheme)?, rest)))
            .ok_or_else(|| {
                invalid("must start with http://, https://, grpc://, grpcs:// or local://")
            })?;
        let (authority, path) = rest.find('/').map_or((rest, "/"), |at| rest.split_at(at));
        let authority = authority.to_ascii_lowercase();
        let (host, port) = split_authority(&authority, if scheme.has_tls() { 443 } else { 80 })
            .ok_or_else(|| invalid("has no valid HOST or HOST:PORT"))?;
        let (segments, query) = path.split_once('?').unwrap_or((path, ""));
        if !consists_of(segments, "/-._~:=,+") || !consists_of(query, "/-._~:=,+&%") {
            return Err(invalid("may have only letters, digits and `/-._~:=,+` in its path"));
        }
        if segments.contains("//") || segments.split('/').any(|part| matches!(part, "." | "..")) {
            return Err(invalid("must not have `//`, `.` or `..` in its path"));
        }
        Ok(Self { scheme, authority, host, port, path: path.to_owned() })
    }
}

fn split_authority(authority: &str, default_port: u16) -> Option<(String, u16)> {
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !authority.ends_with(']') => {
            if !consists_of(port, "") {
                return None;
            }
            (host, port.parse().ok()?)
        }
        _ => (authority, default_port),
    };
    let host = match host.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']')?.parse::<core::net::Ipv6Addr>().ok()?.to_string(),
        None if !host.is_empty() && consists_of(host, "-._") => host.to_owned(),
        None => return None,
    };
    Some((host, port))
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", self.scheme, self.authority, self.path)
    }
}
