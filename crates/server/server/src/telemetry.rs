//! Logging to standard error, as text or JSON.
//!
//! The process sets it up once; an existing subscriber of a library user is not replaced.

mod queue;

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    io::{IsTerminal as _, Write as _},
    sync::{Arc, OnceLock},
    time::Duration,
};

use tracing_subscriber::{
    EnvFilter, Registry,
    fmt::{self, writer::BoxMakeWriter},
    prelude::*,
    reload,
};

use crate::{ConfigError, LogFormat, telemetry::queue::LogQueue};

/// Replaces the filter, if the subscriber of this process is ours.
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// The lines of a node that wait for standard error.
static QUEUE: OnceLock<Arc<LogQueue>> = OnceLock::new();
/// How long the last lines may take when a node ends.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Logs to standard error. `level` is a level or directives such as `info,quorate_raft=debug`. If
/// a subscriber is already installed, it stays.
///
/// # Errors
/// If `level` is invalid.
pub fn init(format: LogFormat, level: &str) -> Result<(), ConfigError> {
    install(format, level, BoxMakeWriter::new(std::io::stderr)).map(drop)
}

/// Like [`init`], but a blocked standard error loses lines instead of stopping the threads that log or panic.
pub(crate) fn init_queued(format: LogFormat, level: &str) -> Result<(), ConfigError> {
    let Ok(queue) = LogQueue::start(std::io::stderr()) else { return init(format, level) };
    if install(format, level, BoxMakeWriter::new(Arc::clone(&queue)))? {
        QUEUE.get_or_init(|| Arc::clone(&queue));
        std::panic::set_hook(Box::new(move |panic| {
            let thread = std::thread::current();
            let backtrace = Backtrace::capture();
            let mut text = format!("thread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>"));
            if backtrace.status() == BacktraceStatus::Captured {
                text += &backtrace.to_string();
            }
            let _ = (&*queue).write_all(text.as_bytes());
            queue.drain(DRAIN_TIMEOUT);
        }));
    }
    Ok(())
}

/// How many log lines this process has dropped.
pub(crate) fn dropped_lines() -> u64 {
    QUEUE.get().map_or(0, |queue| queue.dropped())
}

/// Waits for the last lines. Returns `false` if standard error is blocked.
pub(crate) fn drain() -> bool {
    QUEUE.get().is_none_or(|queue| queue.drain(DRAIN_TIMEOUT))
}

/// Returns whether the subscriber of this process is now this one.
fn install(format: LogFormat, level: &str, writer: BoxMakeWriter) -> Result<bool, ConfigError> {
    let (filter, handle) = reload::Layer::new(filter(level)?);
    let filtered = Registry::default().with(filter);
    let lines = fmt::layer().with_writer(writer);
    let installed = match format {
        LogFormat::Text => {
            filtered.with(lines.with_ansi(std::io::stderr().is_terminal())).try_init()
        }
        LogFormat::Json => filtered.with(lines.json().flatten_event(true)).try_init(),
    };
    if installed.is_ok() {
        FILTER.get_or_init(|| handle);
    }
    Ok(installed.is_ok())
}

/// Changes the level to one that [`filter`] has accepted.
pub(crate) fn set_level(level: &str) {
    if FILTER.get().is_none_or(|handle| handle.reload(EnvFilter::new(level)).is_err()) {
        tracing::warn!("the log level has no effect, because the program has its own subscriber");
    }
}

pub(crate) fn filter(level: &str) -> Result<EnvFilter, ConfigError> {
    let invalid = |reason: &dyn std::error::Error| ConfigError::Setting {
        setting: "--log-level",
        why: format!("`{level}`: {reason}"),
    };
    if level.trim().is_empty() {
        return Err(ConfigError::Setting { setting: "--log-level", why: "is empty".into() });
    }
    // A misspelt level would count as the name of a module, and silence all others.
    let mut libraries = "";
    for word in level.split(',').filter(|directive| !directive.contains(['=', '['])) {
        let all = word
            .parse::<tracing::level_filters::LevelFilter>()
            .map_err(|reason| invalid(&reason))?;
        if all > tracing::Level::INFO {
            // These libraries log each frame. A later directive for one of them replaces this.
            libraries = "h2=info,hyper_util=info,tower=info,";
        }
    }
    EnvFilter::try_new(format!("{libraries}{level}")).map_err(|reason| invalid(&reason))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_misspelt_level_is_refused() {
        assert!(super::filter("info,quorate_raft=debug").is_ok());
        assert!(super::filter("degub").is_err());
        assert!(super::filter("").is_err(), "it would silence the log");
    }

    #[test]
    fn debug_leaves_out_the_frames_of_http2_unless_they_are_named() {
        let directives = |level| super::filter(level).expect("it is valid").to_string();
        assert!(directives("debug").contains("h2=info"));
        assert!(!directives("debug,h2=debug").contains("h2=info"));
        assert!(!directives("error").contains("h2"));
    }
}
