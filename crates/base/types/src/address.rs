//! Addresses to connect to, as people write them in flags, settings and requests.
//!
//! Only what can never work is refused; no name is looked up. The state machine must not use these
//! checks: it applies old entries by the looser rules with which they were written.

use core::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

/// The longest address, in bytes.
const BYTES_MAX: usize = 512;

/// The longest part of a name in DNS.
const LABEL_MAX: usize = 63;

const NOT_UNICAST: &str = "no connection can go to a multicast or broadcast address";

/// Why nothing can connect to an address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAddress {
    /// The text is not the `HOST:PORT` of one machine.
    #[error(
        "`{}` is not HOST:PORT, such as 10.0.0.1:80, db.internal:80 or [::1]:80: {fault}",
        text.escape_debug()
    )]
    Malformed {
        /// The given text.
        text: String,
        /// The rule that the text breaks.
        fault: &'static str,
    },
    /// An advertised address has the host `0.0.0.0` or `[::]`.
    #[error("`{0}` is not an address that others can connect to")]
    Unspecified(String),
}

/// Checks `HOST:PORT`. The host is a name, an IPv4 address, or an IPv6 address in brackets.
///
/// # Errors
/// If no connection to the address can ever work.
pub fn check_address(text: &str) -> Result<(), InvalidAddress> {
    let Some(fault) = fault(text) else { return Ok(()) };
    Err(InvalidAddress::Malformed { text: text.to_owned(), fault })
}

/// Checks an address that other machines will connect to, which cannot be `0.0.0.0` or `[::]`.
///
/// # Errors
/// As [`check_address`].
pub fn check_advertised(text: &str) -> Result<(), InvalidAddress> {
    if text.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified()) {
        return Err(InvalidAddress::Unspecified(text.to_owned()));
    }
    check_address(text)
}

fn fault(text: &str) -> Option<&'static str> {
    if text.len() > BYTES_MAX {
        return Some("it has more than 512 bytes");
    } else if text.contains("://") {
        return Some("leave out the scheme");
    } else if text.contains('/') {
        return Some("leave out the path or the network mask");
    }
    let (host, port) = match text.rsplit_once(':') {
        Some(parts) if !text.ends_with(']') => parts,
        _ => return Some("the port is missing"),
    };
    if !is_number(port) || !matches!(port.parse::<u16>(), Ok(1..)) {
        return Some("the port must be from 1 to 65535");
    }
    if let Some(inner) = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        let (ip, interface) = inner.split_once('%').unwrap_or((inner, "0"));
        return match ip.parse::<Ipv6Addr>() {
            Ok(ip) if interface.split('.').all(is_label) => {
                ip.is_multicast().then_some(NOT_UNICAST)
            }
            _ => Some("the brackets must hold an IPv6 address"),
        };
    }
    let labels = Vec::from_iter(host.strip_suffix('.').unwrap_or(host).split('.'));
    if host.is_empty() {
        Some("the host is missing")
    } else if host.parse::<Ipv6Addr>().is_ok() {
        Some("an IPv6 address needs brackets")
    } else if !labels.iter().all(|label| is_label(label)) {
        Some("a host's name has only letters, digits, `-` and `_`, with single dots between them")
    } else if labels.iter().any(|label| label.chars().count() > LABEL_MAX) {
        Some("a part of a host's name has at most 63 characters")
    } else if labels.iter().all(|label| is_number(label)) {
        ipv4(&labels).map_or(Some("an IPv4 address has four numbers from 0 to 255"), |ip| {
            (ip.is_multicast() || ip.is_broadcast()).then_some(NOT_UNICAST)
        })
    } else {
        None
    }
}

/// As `inet_aton`: in a short form such as 127.1, the last number fills the remaining bytes.
fn ipv4(numbers: &[&str]) -> Option<Ipv4Addr> {
    if numbers.len() > 4 {
        return None;
    }
    let (last, first) = numbers.split_last()?;
    let mut bits = last.parse().ok().filter(|last| *last <= u32::MAX >> (8 * first.len()))?;
    for (number, shift) in first.iter().zip([24, 16, 8]) {
        bits |= u32::from(number.parse::<u8>().ok()?) << shift;
    }
    Some(Ipv4Addr::from_bits(bits))
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// DNS and containers allow `_`, and some clients translate international names.
fn is_label(text: &str) -> bool {
    let is_foreign = |c: char| !c.is_ascii() && !c.is_whitespace() && !c.is_control() && c != '：';
    !text.trim_matches('-').is_empty()
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c) || is_foreign(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_address_that_can_work_is_accepted() {
        let hosts = "10.0.0.1 127.1 0.0.0.0 localhost my_db_1 db.internal. 1.2.3.4.nip.io 3com \
                     bücher.example [::1] [::ffff:10.0.0.1] [fe80::1%eth0.7]";
        for host in hosts.split(' ') {
            assert_eq!(check_address(&format!("{host}:65535")), Ok(()));
        }
        assert!(check_advertised("[::0]:1").is_err() && check_advertised("[::1]:1").is_ok());
    }

    #[test]
    fn an_address_that_can_never_work_is_refused_with_its_fault() {
        for (fault, texts) in [
            ("network mask", &["10.0.0.1/24:80", "db:80/api"][..]),
            ("scheme", &["http://db:80"]),
            ("port is missing", &["", "db", "[::1]"]),
            ("1 to 65535", &["db:", "db:0", "db:70000", "db:+1", "db:http", "db:80 "]),
            ("host is missing", &[":80"]),
            ("needs brackets", &["::1:80"]),
            ("must hold", &["[db]:80", "[10.0.0.1]:80", "[]:80", "[::1%]:80"]),
            (
                "only letters",
                &["a b:1", "a..b:1", "-:1", ".:1", "*:1", "me@db:1", "$HOST:1", "a:1,b:2"],
            ),
            ("four numbers", &["10.0.0.256:80", "10.0.0.1.5:80", "999.1:80", "10.0.65536:80"]),
            ("multicast", &["224.0.0.1:80", "255.255.255.255:80", "[ff02::1]:80"]),
            ("at most 63", &[&format!("{}:80", "a".repeat(64))]),
        ] {
            for text in texts {
                let message = check_address(text).unwrap_err().to_string();
                assert!(message.contains(text) && message.contains(fault), "{message}");
            }
        }
    }
}
