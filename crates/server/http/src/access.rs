//! Credentials, and the defence against web pages.
//!
//! A browser sends requests for any site that its user visits, also to loopback and with the user's
//! certificate. No page has a reason to call this port, so every request of one is refused.

use std::{net::IpAddr, str::FromStr};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::{
    HeaderMap, HeaderValue, Method, Request, Version,
    header::{ACCEPT_ENCODING, AUTHORIZATION, HOST, ORIGIN},
    uri::Authority,
};
use tonic::body::Body;

use quorate_api::Refusal;
use quorate_proto::{command::v1::Reason, refusal};

/// The names in public domains that belong to the node, in lower case. `*.DOMAIN` has all names below
/// a domain.
#[derive(Clone, Debug, Default)]
pub struct AllowedHosts(Vec<String>);

/// An entry of [`AllowedHosts`] that cannot be parsed.
#[derive(Debug, thiserror::Error)]
#[error("{0:?} is neither a host name without a port nor *.DOMAIN")]
pub struct InvalidHost(String);

impl FromStr for AllowedHosts {
    type Err = InvalidHost;

    /// Parses a list with commas.
    fn from_str(list: &str) -> Result<Self, InvalidHost> {
        let is_label = |label: &str| {
            let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            !label.is_empty() && label.bytes().all(is_valid)
        };
        let parse = |host: &str| {
            let name = canonical(host);
            if name.strip_prefix("*.").unwrap_or(&name).split('.').all(is_label) {
                return Ok(name);
            }
            Err(InvalidHost(host.to_owned()))
        };
        let hosts = list.split(',').map(str::trim).filter(|host| !host.is_empty());
        hosts.map(parse).collect::<Result<_, _>>().map(Self)
    }
}

impl AllowedHosts {
    /// Whether no outsider can point this canonical name at the node.
    fn has(&self, name: &str) -> bool {
        // `example` stands for public domains (RFC 2606).
        let is_public = |domain: &str| tld::exist(domain) || domain == "example";
        let matches = |own: &String| {
            own.strip_prefix('*').map_or(own == name, |domain| name.ends_with(domain))
        };
        name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || name.rsplit_once('.').is_none_or(|(_, domain)| !is_public(domain))
            || self.0.iter().any(matches)
    }
}

/// A host name in lower case, without the dot of the root.
fn canonical(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}

/// Makes the password of Basic authentication the token. The user's name is ignored.
pub(crate) fn basic_as_bearer(headers: &mut HeaderMap) {
    let Some(header) = headers.get_mut(AUTHORIZATION) else { return };
    let bearer = |header: &HeaderValue| {
        let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
        if !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }
        let login = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
        let (_user, password) = login.split_once(':')?;
        HeaderValue::try_from(format!("Bearer {password}")).ok()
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
pub(crate) fn refuse_browsers(
    request: &Request<Body>,
    has_tls: bool,
    hosts: &AllowedHosts,
) -> Result<(), Refusal> {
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
    if !may_be_rebound {
        return Ok(());
    }
    match host.parse::<Authority>().map(|authority| canonical(authority.host())) {
        Ok(name) if hosts.has(&name) => Ok(()),
        Ok(name) => denied(format!(
            "a web page could have sent this request, because {name:.255} is in a public domain; \
             start the nodes with --http-allowed-hosts {name:.255}, or use TLS, an IP address or \
             in Kubernetes SERVICE.NAMESPACE.svc"
        )),
        Err(_) => denied(format!("the header Host is {host:?}; send the node's name")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_get_that_a_rebound_page_could_send_is_refused() {
        let hosts = "Quorate.Shop., *.corp.com".parse().unwrap();
        let is_served = |host: &str, is_browser: bool, has_tls| {
            let mut request = Request::get("/config/a/b").header(HOST, host);
            if is_browser {
                request = request.header(ACCEPT_ENCODING, "gzip");
            }
            refuse_browsers(&request.body(Body::empty()).unwrap(), has_tls, &hosts).is_ok()
        };
        let private = "127.0.0.1:1 [::1]:1 LOCALHOST quorate:1 shop quorate.infra:1 q.dev.svc \
                       quorate.service.consul Q.ns.svc.cluster.local.:1 quorate.shop:1 a.b.corp.com.";
        for host in private.split(' ') {
            assert!(is_served(host, true, false), "{host}");
        }
        let public = "evil.example:1 localhost.evil.example evil.example. EVIL.COM. evil.com.. \
                      evil.xn--p1ai quorate.dev a.quorate.shop evilcorp.com corp.com.evil.io ";
        for host in public.split(' ') {
            assert!(!is_served(host, true, false), "{host}");
            assert!(is_served(host, false, false) && is_served(host, true, true), "{host}");
        }
        for wrong in ["*", "a.com:80", "http://a.com", "*a.com", ".a.com"] {
            assert!(wrong.parse::<AllowedHosts>().is_err(), "{wrong}");
        }
    }
}
