//! States, health and metadata as the flags and the output of `quorate service` spell them.

use clap::ValueEnum;

use quorate_proto::discovery::v1::{Health, InstanceState};

/// Whether an instance takes new calls.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum State {
    /// Accepts new calls
    Serving,
    /// Finishes its current calls and accepts no new ones
    Draining,
    /// Gets no calls, even if no other instance is left
    Maintenance,
}

impl From<State> for InstanceState {
    fn from(state: State) -> Self {
        match state {
            State::Serving => Self::Serving,
            State::Draining => Self::Draining,
            State::Maintenance => Self::Maintenance,
        }
    }
}

pub(super) fn health_word(health: Health) -> String {
    health.as_str_name().trim_start_matches("HEALTH_").to_lowercase()
}

pub(super) fn health(text: &str) -> Result<Health, &'static str> {
    Health::from_str_name(&format!("HEALTH_{}", text.to_uppercase()))
        .filter(|health| *health != Health::Unspecified)
        .ok_or("use passing, warning, critical, maintenance or draining")
}

pub(super) fn checked_health(text: &str) -> Result<Health, &'static str> {
    match health(text) {
        Ok(health @ (Health::Passing | Health::Warning | Health::Critical)) => Ok(health),
        _ => Err("use passing, warning or critical"),
    }
}

pub(super) fn key_value(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, value) = pair.ok_or_else(|| format!("`{text}` is not KEY=VALUE"))?;
    Ok((key.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_is_a_key_and_a_value() {
        assert_eq!(key_value("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert_eq!(key_value("a="), Ok(("a".to_owned(), String::new())));
        assert!(key_value("a").is_err() && key_value("=b").is_err());
    }
}
