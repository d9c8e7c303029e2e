//! Why settings are refused.

/// An invalid configuration. Each message names the setting and what it must be.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The settings file is malformed.
    #[error("{0}")]
    Syntax(String),
    /// A source cannot be read, or the sources together are invalid.
    #[error(transparent)]
    Sources(#[from] quorate_config::Error),
    /// A setting is missing or out of range.
    #[error("{setting}: {why}")]
    Setting {
        /// The setting's name as a flag.
        setting: &'static str,
        /// Why the setting is refused.
        why: String,
    },
}

pub(crate) fn refuse<T>(
    setting: &'static str,
    reason: impl Into<String>,
) -> Result<T, ConfigError> {
    Err(ConfigError::Setting { setting, why: reason.into() })
}
