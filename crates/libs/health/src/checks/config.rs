//! The check of a configuration that reloads.

use crate::{Check, Outcome};
use quorate_config::Config;

/// Passes while the newest version of a configuration is in use. While that is rejected, reloading has
/// stopped, or the local copy is in use, the check is degraded and not failing: one bad version must not
/// take all instances out of service.
#[derive(Debug)]
pub struct ConfigLoaded<T>(Config<T>);

impl<T> ConfigLoaded<T> {
    /// Follows this configuration, and keeps it reloading.
    #[must_use]
    pub fn new(config: &Config<T>) -> Self {
        Self(config.clone())
    }
}

impl<T: Send + Sync + 'static> Check for ConfigLoaded<T> {
    async fn run(&self) -> Outcome {
        match self.0.error() {
            Some(error) => Outcome::degraded(error),
            None if self.0.uses_local_copy() => Outcome::degraded("the local copy is in use"),
            None => Outcome::passing(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Verdict;

    #[tokio::test]
    async fn a_rejected_configuration_degrades_its_check_until_it_is_repaired() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.json");
        let rule = |new: &u8| if 6 / new > 0 { Ok(()) } else { Err("too large") };
        let builder = Config::<u8>::builder().defaults(1).optional_file(&path).validate(rule);
        let config = builder.start().await.unwrap();
        let check = ConfigLoaded::new(&config);
        for (text, verdict) in
            [("300", Verdict::Degraded), ("0", Verdict::Degraded), ("3", Verdict::Passing)]
        {
            std::fs::write(&path, text).unwrap();
            let detail = config.reload().await.err().map(|why| why.to_string()).unwrap_or_default();
            assert_eq!(check.run().await, Outcome::new(verdict, detail));
        }
    }
}
