//! Credentials, and the defence against web pages.
//!
//! A browser sends requests for any site that its user visits, also to loopback and with the user's
//! certificate. No page has a reason to call this port, so every request of one is refused.

use std::net::IpAddr;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::{
    HeaderMap, HeaderValue, Method, Request, Version,
    header::{ACCEPT_ENCODING, AUTHORIZATION, HOST, ORIGIN},
    uri::Authority,
};
use tonic::body::Body;

use quorate_api::Refusal;
use quorate_proto::{command::v1::Reason, refusal};

/// The top-level domains in which no outsider can register a name.
const PRIVATE_DOMAINS: [&str; 4] = ["localhost", "local", "internal", "svc"];

/// Makes the password of Basic authentication the token. The user's name is ignored.
pub(crate) fn basic_as_bearer(headers: &mut HeaderMap) {
    let Some(header) = headers.get_mut(AUTHORIZATION) else { return };
    let bearer = |header: &HeaderValue| {
        let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
        let login = STANDARD.decode(encoded.trim()).ok();
        let login = String::from_utf8(login.filter(|_| scheme.eq_ignore_ascii_case("basic"))?);
        HeaderValue::try_from(format!("Bearer {}", login.ok()?.split_once(':')?.1)).ok()
    };
    // A header that is malformed stays, and counts as an unknown token.
    if let Some(bearer) = bearer(header) {
        *header = bearer;
    }
}

/// Refuses what a web page may have sent.
///
/// Browsers add `Origin` to each POST, and `Sec-Fetch-Site` to requests over TLS or to loopback. After
/// DNS rebinding, a page's GET has neither. But it is HTTP/1.1 in plaintext, it names the attacker's
/// domain, and it has `Accept-Encoding`, which no script can remove and Spring's client does not send.
pub(crate) fn refuse_browsers(request: &Request<Body>, has_tls: bool) -> Result<(), Refusal> {
    let headers = request.headers();
    let denied = |message: String| Err(refusal(Reason::PermissionDenied, message));
    if headers.contains_key(ORIGIN)
        || headers.get("sec-fetch-site").is_some_and(|site| site != "none")
    {
        return denied("requests from web pages are refused".to_owned());
    }
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let may_be_rebound = !has_tls
        && request.method() == Method::GET
        && request.version() != Version::HTTP_2
        && request.uri().path() != "/readyz"
        && headers.contains_key(ACCEPT_ENCODING);
    if may_be_rebound && !is_private(host) {
        return denied(format!(
            "a web page could have sent this request for the host {host:.200}; use TLS or the \
             node's IP address, or omit the header Accept-Encoding"
        ));
    }
    Ok(())
}

/// Whether no outsider can point this host at the node.
fn is_private(host: &str) -> bool {
    let Ok(authority) = host.parse::<Authority>() else { return false };
    let name = authority.host().to_ascii_lowercase();
    name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || name.rsplit_once('.').is_none_or(|(_, domain)| PRIVATE_DOMAINS.contains(&domain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_get_that_a_rebound_page_could_send_is_refused() {
        let is_served = |host: &str, is_browser: bool, has_tls| {
            let mut request = Request::get("/config/a/b").header(HOST, host);
            if is_browser {
                request = request.header(ACCEPT_ENCODING, "gzip");
            }
            refuse_browsers(&request.body(Body::empty()).unwrap(), has_tls).is_ok()
        };
        for host in ["127.0.0.1:1", "[::1]:1", "LOCALHOST", "quorate:1", "q.ns.svc.cluster.local"] {
            assert!(is_served(host, true, false), "{host}");
        }
        for host in ["evil.example:1", "localhost.evil.example", "evil.example.", ""] {
            assert!(!is_served(host, true, false), "{host}");
            assert!(is_served(host, false, false) && is_served(host, true, true), "{host}");
        }
    }
}
