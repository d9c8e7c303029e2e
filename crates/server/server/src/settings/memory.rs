//! Applies and reports the budgets of memory of a node that owns its process.

use super::{budgets::SIZED, table::Config};
use quorate_metrics::Metrics;
use quorate_proto::config::v1::Setting;

/// Applies the limit at the start, and logs the budgets.
pub(crate) fn start(config: &Config) {
    if config.memory_limit > 0 {
        let mib = |bytes: u64| tracing::field::display(format!("{}MiB", bytes >> 20));
        tracing::info!(
            memory_limit = mib(config.memory_limit),
            index_memory = mib(config.index_memory),
            buffer_memory = mib(config.buffer_memory),
            sql_memory = mib(config.sql_memory),
            unauthenticated_memory = mib(config.unauthenticated_memory),
            connections_max = config.connections_max,
            streams_max = config.streams_max,
            calls_max = config.calls_max,
            sql_queries_max = config.sql_queries_max,
            "sized the budgets of memory"
        );
    }
    apply(config);
}

/// Limits the store, and warns of settings that do not fit.
pub(crate) fn apply(config: &Config) {
    quorate_store::limit_memory(config.resident_index_bytes(), config.cache_bytes(u64::MAX));
    let settings = config.excessive_settings().join(",");
    if !settings.is_empty() {
        tracing::warn!(
            settings,
            memory_limit = config.memory_limit,
            "the settings allow more memory than the limit, so the node may be killed"
        );
    }
}

/// Publishes the budgets that are in use.
pub(crate) fn report(metrics: &Metrics, in_use: &[Setting]) {
    let value = |name: &str| {
        let setting = in_use.iter().find(|setting| setting.name == name);
        setting.and_then(|setting| setting.value.parse::<u64>().ok()).unwrap_or_default()
    };
    let budgets = SIZED.into_iter().filter(|(_, bytes_each)| *bytes_each > 0);
    let budgets = budgets.map(|(name, bytes_each)| (name, value(name).saturating_mul(bytes_each)));
    metrics.set_memory(value("memory_limit"), budgets);
}
