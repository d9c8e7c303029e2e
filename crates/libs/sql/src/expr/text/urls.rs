//! The parts of URLs, and the encoding of forms.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::expr::scalar::{Argument, Outcome, string, string_or_null};
use crate::value::Value;

/// What `application/x-www-form-urlencoded` escapes. A space becomes `+` instead.
const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'*').remove(b'-').remove(b'.').remove(b'_').remove(b' ');

pub(in crate::expr) fn encode(a: &[&Value]) -> Outcome {
    string(utf8_percent_encode(a[0].str(), ESCAPED).to_string().replace(' ', "+"))
}

/// NULL for an incomplete escape, and for bytes that are not UTF-8.
pub(in crate::expr) fn decode(a: &[&Value]) -> Outcome {
    let text = a[0].str().replace('+', " ");
    let is_complete = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let is_valid = text.split('%').skip(1).all(is_complete);
    let decoded = if is_valid { percent_decode_str(&text).decode_utf8().ok() } else { None };
    string_or_null(decoded)
}

pub(in crate::expr) fn parse(a: &[&Value]) -> Outcome {
    string_or_null(part(a[0].str(), a[1].str(), a.get(2).map(|key| key.str())))
}

/// Splits as in RFC 3986, appendix B. Parsers of URLs either normalise the parts or refuse the
/// spaces and other characters that logs contain, and Flink does neither.
fn part(url: &str, name: &str, key: Option<&str>) -> Option<String> {
    fn before(text: &str, sign: char) -> (&str, Option<&str>) {
        text.split_once(sign).map_or((text, None), |(start, rest)| (start, Some(rest)))
    }
    let (scheme, rest) = url.trim().split_once(':')?;
    let is_scheme = scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
    let (rest, fragment) = before(is_scheme.then_some(rest)?, '#');
    let split = rest
        .strip_prefix("//")
        .map(|rest| rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len())));
    let (authority, file) = split.map_or((None, rest), |(authority, file)| (Some(authority), file));
    let (path, query) = before(file, '?');
    let found = match (name, key) {
        ("PROTOCOL", None) => return Some(scheme.to_ascii_lowercase()),
        ("AUTHORITY", None) => authority?,
        ("USERINFO", None) => authority?.rsplit_once('@')?.0,
        ("HOST", None) => {
            let host = authority.unwrap_or_default().rsplit('@').next()?;
            host.find(']').map_or(before(host, ':').0, |end| &host[..=end])
        }
        ("FILE", None) => file,
        ("PATH", None) => path,
        ("QUERY", None) => query?,
        ("QUERY", Some(key)) => {
            query?.split('&').find_map(|pair| pair.strip_prefix(key)?.strip_prefix('='))?
        }
        ("REF", None) => fragment?,
        _ => return None,
    };
    Some(found.into())
}
