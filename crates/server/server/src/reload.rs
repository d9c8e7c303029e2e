//! Applies changed settings to a running node, and reports those that need a restart.
//!
//! A file counts only if all its settings are valid; otherwise none of its changes apply.

use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;
use tokio::task::JoinSet;

use crate::{
    Config, ConfigError, Server, Sources,
    settings::{
        error::refuse,
        memory,
        sources::{File, table},
    },
    telemetry,
};
use quorate_config::{Observer, Snapshot, Source};
use quorate_proto::config::v1::{EffectiveResponse, Setting};

/// How a setting takes effect at run time; `None` if it needs a restart.
fn setter(name: &str) -> Option<fn(&Server, &Config)> {
    Some(match name {
        "feature_level_max" => |server, new| {
            server.handle().set_feature_level_max(new.feature_level_max);
            server.transport.announce_levels();
        },
        "index_memory" => |server, new| {
            server.handle().set_index_memory(new.index_memory);
            memory::apply(new);
        },
        "log_level" => |_, new| telemetry::set_level(&new.log_level),
        "min_free_disk" => |server, new| server.handle().set_min_free_disk(new.min_free_disk),
        "slow_request" => |server, new| server.reporters.set_slow_request(new.slow_request),
        "snapshot_rate" => |server, new| server.transport.set_snapshot_rate(new.snapshot_rate),
        "streams_max" => |server, new| {
            server.api.admission().set_streams_max(new.streams_max);
            memory::apply(new);
        },
        "weight" | "zone" => {
            |server, new| server.registration.set_zone_and_weight(&new.zone, new.weight)
        }
        _ => return None,
    })
}

/// Follows the settings of a node.
#[derive(Debug)]
pub(crate) struct Reloader {
    config: quorate_config::Config<File>,
    observer: Observer<File>,
    in_use: Vec<Setting>,
    reads: JoinSet<()>,
}

impl Reloader {
    /// Starts to follow the sources, and returns the configuration to start the node with.
    pub(crate) async fn start(sources: &Sources) -> Result<(Self, Config), ConfigError> {
        // Only a reload checks that the named files exist. The start reads them, and has more
        // specific errors.
        let is_reload = AtomicBool::new(false);
        let layers = sources.layers()?.validate(move |file| {
            let config = file.node.clone().over_defaults();
            telemetry::filter(&config.log_level)?;
            if is_reload.swap(true, Ordering::Relaxed) {
                check_files(&config)?;
            }
            config.validate().map(drop)
        });
        let config = layers.start().await?;
        let observer = config.observe();
        let first = config.snapshot();
        Ok((
            Self { config, observer, in_use: settings(&first), reads: JoinSet::new() },
            sources.config(&first.value),
        ))
    }

    /// Waits until the file has changed. Cancel-safe.
    pub(crate) async fn changed(&mut self) {
        self.observer.next().await;
    }

    /// Reads the file, and logs whether it is valid. A read may hang, so it runs in the background;
    /// one more may wait for it.
    pub(crate) fn read(&mut self) {
        while self.reads.try_join_next().is_some() {}
        if self.reads.len() > 1 {
            return;
        }
        let config = self.config.clone();
        self.reads.spawn(async move {
            match config.reload().await {
                Ok(()) => tracing::info!("settings read again"),
                Err(error) => tracing::warn!(%error, "settings not reloaded"),
            }
        });
    }

    /// Applies the last valid settings, and updates what the node reports about them.
    pub(crate) fn apply(&mut self, server: &Server) {
        let snapshot = self.config.snapshot();
        let config = snapshot.value.node.clone().over_defaults();
        let mut pairs: Vec<_> = self.in_use.iter_mut().zip(settings(&snapshot)).collect();
        // The new log level decides whether the other changes are logged.
        pairs.sort_by_key(|(_, new)| new.name != "log_level");
        for (used, new) in pairs {
            // A raise cannot be undone, so a missing line or an empty file must not cause one.
            let releases_level = new.name == "feature_level_max" && config.feature_level_max == 0;
            if used.value == new.value {
                *used = new;
            } else if let Some(set) = setter(&new.name)
                && !releases_level
            {
                set(server, &config);
                tracing::info!(setting = new.name, value = new.value, "setting changed");
                *used = new;
            } else if used.pending_value.as_ref() != Some(&new.value) {
                tracing::warn!(setting = new.name, value = new.value, "setting needs a restart");
                used.pending_value = Some(new.value);
            }
        }
        let error = self.config.error().map(|error| error.to_string()).unwrap_or_default();
        let pending = self.in_use.iter().filter(|used| used.pending_value.is_some()).count();
        server.handle().metrics().set_settings(!error.is_empty(), pending);
        memory::report(server.handle().metrics(), &self.in_use);
        server.handle().set_settings_problem(&error);
        let settings = self.in_use.clone();
        server.api.report_settings(EffectiveResponse { node_id: 0, settings, error });
    }
}

/// Checks that the files exist without which the node would not start again.
fn check_files(config: &Config) -> Result<(), ConfigError> {
    let files = [
        ("--admin-token-file", &config.admin_token_file),
        ("--tls-cert", &config.tls_cert),
        ("--tls-key", &config.tls_key),
        ("--tls-client-ca", &config.tls_client_ca),
        ("--peer-tls-cert", &config.peer_tls_cert),
        ("--peer-tls-key", &config.peer_tls_key),
        ("--peer-tls-ca", &config.peer_tls_ca),
    ];
    let missing = files.iter().find(|(_, file)| !file.as_os_str().is_empty() && !file.exists());
    missing
        .map_or(Ok(()), |(setting, file)| refuse(setting, format!("{} is missing", file.display())))
}

/// All settings, always in the same order.
fn settings(snapshot: &Snapshot<File>) -> Vec<Setting> {
    let configs = [snapshot.value.node.clone().over_defaults(), Config::default()];
    let [values, defaults] =
        configs.map(|config| table(&config).expect("they were read from JSON values"));
    let setting = |(name, value): (String, Value)| {
        let field = snapshot.fields.get(&format!("node.{name}"));
        let source = match field.map(|field| &field.source) {
            // No layer has set this value, so it was derived from the limit of memory.
            None | Some(Source::Default) if defaults.get(&name) != Some(&value) => {
                if name == "memory_limit" { "container" } else { "memory_limit" }.to_owned()
            }
            source => source.unwrap_or(&Source::Default).to_string(),
        };
        Setting {
            value: value.as_str().map_or_else(|| value.to_string(), str::to_owned),
            source,
            reloadable: setter(&name).is_some(),
            pending_value: None,
            name,
        }
    };
    values.into_iter().map(setting).collect()
}
