//! Who may use the page. Every request passes these checks before it is routed.
//!
//! A browser sends requests for any site that its user visits, also to loopback and with the user's
//! login or certificate. So a request must name this server and come from this server's own page.

use std::{fmt, net::IpAddr, str::FromStr};

use axum::{
    http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, uri::Authority},
    response::{IntoResponse as _, Redirect, Response},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use ring::digest::{Digest, SHA256, digest};
use subtle::ConstantTimeEq as _;

use crate::answer::{Failure, JSON};
use quorate_net::TlsFiles;

/// Attempts are not limited, because a limit would let strangers lock the operator out. So the
/// password must be too long to guess.
const PASSWORD_CHARS_MIN: usize = 16;

/// The most characters of a user's name in the log.
const LOGGED_CHARS_MAX: usize = 64;

/// The headers of every response.
pub(crate) const HEADERS: [(&str, &str); 7] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
         img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    ("x-frame-options", "DENY"),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// How the page is protected. The default is enough for loopback only.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// The page's certificate, and the CAs of client certificates if these are required.
    pub tls: Option<TlsFiles>,
    /// The login that every request needs.
    pub login: Option<Login>,
    /// The DNS names by which browsers reach the page, besides `localhost`.
    pub names: Vec<String>,
    /// A secret that every request needs. It opens a trial to other machines, even without TLS.
    pub token: Option<PageToken>,
}

/// A random secret. A browser brings it in the page's address, and from then on in a cookie.
#[derive(Clone)]
pub struct PageToken(String);

impl PageToken {
    /// A new token with 122 random bits.
    #[must_use]
    pub fn generate() -> Self {
        Self(uuid::Uuid::new_v4().simple().to_string())
    }

    /// The path and the query of the address that admits a browser.
    pub(crate) fn path(&self) -> String {
        format!("/?token={}", self.0)
    }

    fn matches(&self, given: &str) -> bool {
        given.as_bytes().ct_eq(self.0.as_bytes()).into()
    }

    fn is_in_cookie(&self, headers: &HeaderMap) -> bool {
        let cookies = headers.get("cookie").map(HeaderValue::as_bytes).unwrap_or_default();
        String::from_utf8_lossy(cookies)
            .split(';')
            .filter_map(|cookie| cookie.split_once('='))
            .any(|(_, value)| self.matches(value))
    }

    /// If the address has the token, the response that moves it into a cookie.
    fn redeem(&self, uri: &Uri, headers: &HeaderMap) -> Option<Response> {
        if !self.matches(uri.query()?.strip_prefix("token=")?) {
            return None;
        }
        // All ports of a host share their cookies.
        let host = headers.get("host")?.to_str().ok()?.parse::<Authority>().ok()?;
        let port = host.port_u16().unwrap_or_default();
        let cookie = format!("quorate-{port}={}; Path=/; HttpOnly; SameSite=Lax", self.0);
        Some(([("set-cookie", cookie)], Redirect::to("/")).into_response())
    }
}

impl fmt::Debug for PageToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PageToken").finish_non_exhaustive()
    }
}

/// A user and a password for HTTP's Basic authentication, parsed from one line `USER:PASSWORD`.
#[derive(Clone)]
pub struct Login(Digest);

/// Why a text is not a [`Login`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseLoginError {
    /// The text has no colon, or has a control character.
    #[error("expected one line USER:PASSWORD")]
    Malformed,
    /// The password is too short.
    #[error("the password has fewer than {PASSWORD_CHARS_MIN} characters")]
    ShortPassword,
}

impl FromStr for Login {
    type Err = ParseLoginError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let line = text.trim_end_matches(['\r', '\n']);
        let parts = if line.contains(char::is_control) { None } else { line.split_once(':') };
        let (_, password) = parts.ok_or(ParseLoginError::Malformed)?;
        if password.chars().count() < PASSWORD_CHARS_MIN {
            return Err(ParseLoginError::ShortPassword);
        }
        Ok(Self(digest(&SHA256, line.as_bytes())))
    }
}

impl Login {
    /// Compares digests in constant time, which reveals neither a prefix nor the length.
    fn accepts(&self, authorization: &str) -> bool {
        let (scheme, encoded) = authorization.split_once(' ').unwrap_or_default();
        let given = digest(&SHA256, &STANDARD.decode(encoded).unwrap_or_default());
        scheme.eq_ignore_ascii_case("basic") && given.as_ref().ct_eq(self.0.as_ref()).into()
    }
}

/// The user that a request tries to log in as. A browser's first request has no login.
pub(crate) fn login_name(headers: &HeaderMap) -> Option<String> {
    let authorization = headers.get("authorization")?.to_str().unwrap_or_default();
    let (_, encoded) = authorization.split_once(' ').unwrap_or_default();
    let login = String::from_utf8(STANDARD.decode(encoded).unwrap_or_default()).unwrap_or_default();
    Some(login.split_once(':').unwrap_or_default().0.chars().take(LOGGED_CHARS_MAX).collect())
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").finish_non_exhaustive()
    }
}

impl Access {
    /// Whether the page may be reachable from other machines.
    pub(crate) fn is_protected(&self) -> bool {
        self.token.is_some()
            || self.tls.as_ref().is_some_and(|tls| tls.ca.is_some() || self.login.is_some())
    }

    pub(crate) const fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }

    /// The response to a request that must not reach the routes.
    pub(crate) fn intercept(
        &self,
        method: &Method,
        uri: &Uri,
        all: &HeaderMap,
    ) -> Option<Response> {
        if let Some(redirect) = self.token.as_ref().and_then(|token| token.redeem(uri, all)) {
            return Some(redirect);
        }
        let mut response = self.check(method, uri.path(), all).err()?.into_response();
        if response.status() == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static(r#"Basic realm="Quorate", charset="UTF-8""#);
            response.headers_mut().insert("www-authenticate", challenge);
        }
        // A stranger must not keep one of the limited connections.
        response.headers_mut().insert("connection", HeaderValue::from_static("close"));
        Some(response)
    }

    fn check(&self, method: &Method, path: &str, all: &HeaderMap) -> Result<(), Failure> {
        let header = |name: &str| all.get(name).map(|value| value.to_str().unwrap_or_default());
        let host = header("host").unwrap_or_default();
        if let Some(token) = &self.token {
            // Any name is safe here, because a browser sends the cookie only to the one that set it.
            if !token.is_in_cookie(all) {
                let why = "open the address with ?token= that Quorate has printed at its start";
                return Err(Failure::new(StatusCode::FORBIDDEN, why));
            }
        } else if !self.is_own(host) {
            let why = format!("unknown host {host:?}; use localhost, or `quorate web --name`");
            return Err(Failure::new(StatusCode::FORBIDDEN, why));
        }
        let origin = format!("{}://{host}", self.scheme());
        let is_link =
            method == Method::GET && path == "/" && header("sec-fetch-dest") == Some("document");
        // Requests for images and scripts have no Origin.
        let is_foreign = !matches!(header("sec-fetch-site"), None | Some("same-origin" | "none"));
        if header("origin").is_some_and(|sent| sent != origin) || (is_foreign && !is_link) {
            let why = "requests from other sites are refused";
            return Err(Failure::new(StatusCode::FORBIDDEN, why));
        }
        let authorization = header("authorization").unwrap_or_default();
        if self.login.as_ref().is_some_and(|login| !login.accepts(authorization)) {
            return Err(Failure::new(StatusCode::UNAUTHORIZED, "the login is missing or wrong"));
        }
        // Another site can send this type only after a preflight request, which is refused.
        let media_type = header("content-type").and_then(|header| header.split(';').next());
        let is_json = media_type.is_some_and(|media| media.trim().eq_ignore_ascii_case(JSON));
        if method == Method::POST && !is_json {
            let why = format!("a POST needs the header Content-Type: {JSON}");
            return Err(Failure::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, why));
        }
        Ok(())
    }

    /// An attacker can point a name at this address (DNS rebinding), so only known names count. Any
    /// port does, because tunnels change it.
    fn is_own(&self, host: &str) -> bool {
        let Ok(authority) = host.parse::<Authority>() else { return false };
        let name = authority.host();
        let mut names = self.names.iter().map(String::as_str).chain(["localhost"]);
        match name.trim_matches(['[', ']']).parse::<IpAddr>() {
            _ if host.contains('@') => false,
            Ok(address) => address.is_loopback() || self.is_protected(),
            Err(_) => names.any(|own| own.eq_ignore_ascii_case(name)),
        }
    }
}
