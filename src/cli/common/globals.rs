//! The flags that every command accepts.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::server::parse_duration;
use quorate_types::Duration;

/// Flags that are accepted before or after the command.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Global options")]
pub struct Globals {
    /// Addresses of the nodes [default: ./quorate-data/endpoints, else 127.0.0.1:7401 to 7403]
    #[arg(long, global = true, env = "QUORATE_ENDPOINTS", hide_env_values = true)]
    #[arg(value_name = "HOST:PORT,...", value_delimiter = ',')]
    pub endpoints: Option<Vec<String>>,
    /// Connect with TLS and trust these CAs (PEM) [default: ./quorate-data/ca.pem, if it exists]
    #[arg(long, global = true, env = "QUORATE_TLS_CA", hide_env_values = true)]
    #[arg(value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Client certificate for nodes that require one (PEM, with intermediates)
    #[arg(long, global = true, env = "QUORATE_TLS_CLIENT_CERT", hide_env_values = true)]
    #[arg(value_name = "FILE")]
    pub tls_client_cert: Option<PathBuf>,
    /// Private key of --tls-client-cert (PEM)
    #[arg(long, global = true, env = "QUORATE_TLS_CLIENT_KEY", hide_env_values = true)]
    #[arg(value_name = "FILE")]
    pub tls_client_key: Option<PathBuf>,
    /// File with your token; or set QUORATE_TOKEN [default: ./quorate-data/admin.token, if it exists]
    #[arg(long, global = true, env = "QUORATE_TOKEN_FILE", hide_env_values = true)]
    #[arg(value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Time limit of each call, including retries; does not limit --wait or streams [default: 5s]
    #[arg(long, global = true, env = "QUORATE_TIMEOUT", hide_env_values = true)]
    #[arg(value_name = "DURATION", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
    /// How long streams try to reconnect [default: 30s]; if set, it also limits --wait forever
    #[arg(long, global = true, env = "QUORATE_RECONNECT_TIMEOUT", hide_env_values = true)]
    #[arg(value_name = "forever|D", value_parser = parse_limit)]
    pub reconnect_timeout: Option<Duration>,
    /// The cluster from which you have the versions and positions; refuses those that a restore has lost
    #[arg(long, global = true, env = "QUORATE_CLUSTER_ID", hide_env_values = true)]
    #[arg(value_name = "ID", value_parser = parse_cluster_id)]
    pub cluster_id: Option<String>,
    /// Output format: table, json, jsonl, csv or proto-json [default: table]
    #[arg(short, long, global = true, env = "QUORATE_OUTPUT", hide_env_values = true)]
    #[arg(value_name = "FORMAT", hide_possible_values = true)]
    pub output: Option<OutputFormat>,
    /// TOML configuration file: [client] sets these options, [node] those of nodes; flags and
    /// environment variables take precedence
    #[arg(long, global = true, env = "QUORATE_CONFIG", hide_env_values = true)]
    #[arg(value_name = "FILE")]
    pub config: Option<PathBuf>,
}

/// Parses a duration, or `forever` as the longest one.
pub(crate) fn parse_limit(text: &str) -> Result<Duration, String> {
    if text == "forever" {
        return Ok(Duration::MAX);
    }
    parse_duration(text)
        .map_err(|_| format!("`{text}` is neither `forever` nor a duration such as 30s"))
}

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Aligned columns
    #[default]
    Table,
    /// JSON for jq, indented; streams print one line per message
    Json,
    /// The same JSON on one line
    Jsonl,
    /// The rows of a table with exact values, under a header line
    Csv,
    /// The canonical proto3 JSON of each response on one line, as grpcurl has it
    ProtoJson,
}

fn parse_cluster_id(text: &str) -> Result<String, &'static str> {
    let id = quorate_types::ClusterId::parse(text).map(|id| id.to_string());
    id.ok_or("use the UUID that `quorate status` prints")
}
