//! Parses the durations, sizes, addresses and lists of settings.

use std::net::SocketAddr;

use serde::{Deserialize, Deserializer, de::Error as _};

use quorate_types::Duration;
pub use quorate_types::{parse_bytes, parse_duration};

/// Parses `IP:PORT`. The port is required, so an IPv6 address needs no brackets: `$(POD_IP):7401` in
/// Kubernetes works with both families.
///
/// # Errors
/// A message with the text and the right form.
pub fn parse_ip_port(text: &str) -> Result<SocketAddr, String> {
    let parsed = with_brackets(text).parse();
    parsed.map_err(|_| format!("`{text}` is not IP:PORT, such as 127.0.0.1:7401 or [::1]:7401"))
}

/// `HOST:PORT`, with brackets around an IPv6 address and none around an IPv4 address. Any other text
/// stays as it is.
pub(super) fn with_brackets(text: &str) -> String {
    let (host, port) = text.rsplit_once(':').unwrap_or_default();
    let ip = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    let mut forms = [format!("{ip}:{port}"), format!("[{ip}]:{port}")].into_iter();
    forms.find(|form| form.parse::<SocketAddr>().is_ok()).unwrap_or_else(|| text.to_owned())
}

pub(super) fn bytes_text<'de, D: Deserializer<'de>>(input: D) -> Result<Option<u64>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Bytes {
        Number(u64),
        Text(String),
    }
    match Bytes::deserialize(input)? {
        Bytes::Number(bytes) => Ok(Some(bytes)),
        Bytes::Text(text) => parse_bytes(&text).map(Some).map_err(D::Error::custom),
    }
}

pub(super) fn duration_text<'de, D: Deserializer<'de>>(
    input: D,
) -> Result<Option<Duration>, D::Error> {
    let text = String::deserialize(input)?;
    parse_duration(&text).map(Some).map_err(D::Error::custom)
}

/// A list, as an array or with commas as in a flag.
pub(super) fn list_text<'de, D: Deserializer<'de>>(input: D) -> Result<Option<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a string or a list of strings")]
    enum List {
        Text(String),
        Items(Vec<String>),
    }
    Ok(Some(match List::deserialize(input)? {
        List::Text(text) => text,
        List::Items(items) => items.join(","),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, Settings};

    #[test]
    fn a_flag_beats_the_file_and_the_file_beats_the_default() {
        let file = Settings::from_toml("id = 7\nlisten = \"127.0.0.1:1\"\n").expect("valid");
        let flags = Settings { listen: Some("127.0.0.1:2".into()), ..Settings::default() };
        let config = flags.over(file).over_defaults();
        assert_eq!(config.id, 7);
        assert_eq!(config.listen, "127.0.0.1:2");
        assert_eq!(config.peer_listen, Config::default().peer_listen);
    }

    #[test]
    fn the_file_takes_durations_as_text() {
        let file = Settings::from_toml("heartbeat_interval = \"75ms\"").expect("valid");
        assert_eq!(file.heartbeat_interval, Some(Duration::from_millis(75)));
        for text in ["min_free_disk = 1048576", "min_free_disk = \"1MiB\""] {
            let file = Settings::from_toml(text).expect("valid");
            assert_eq!(file.min_free_disk, Some(1 << 20), "{text}");
        }
        for text in ["min_free_disk = -1", "min_free_disk = \"1MB\""] {
            assert!(Settings::from_toml(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_name_that_is_not_a_setting_is_refused() {
        let error = Settings::from_toml("lissen = \"x\"").expect_err("a misspelt name");
        assert!(error.to_string().contains("lissen"), "{error}");
    }
}
