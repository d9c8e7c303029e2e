//! Reads the file of `quorate saga run --targets`: allowed URLs, with the paths of their credentials.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde::Deserialize;

use quorate_saga::{Credentials, Target};

/// The file of `--targets`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TargetsFile {
    target: Vec<TargetEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct TargetEntry {
    url: String,
    token_file: Option<PathBuf>,
    headers_file: Option<PathBuf>,
    tls_ca: Option<PathBuf>,
    tls_cert: Option<PathBuf>,
    tls_key: Option<PathBuf>,
}

/// Paths in the file are relative to it. An error quotes no line, in case it has a secret by mistake.
pub(super) fn read(path: &Path) -> Result<Vec<(Target, Credentials)>, String> {
    let text = fs::read_to_string(path).map_err(|why| why.to_string())?;
    let file: TargetsFile = toml::from_str(&text).map_err(|why| {
        let before = why.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        format!(
            "line {} is not valid; each [[target]] has `url`, and may have the paths `token-file`, \
             `headers-file`, `tls-ca`, `tls-cert` and `tls-key`",
            before.matches('\n').count() + 1
        )
    })?;
    let beside = |name: PathBuf| path.parent().unwrap_or(path).join(name);
    let parse = |entry: TargetEntry| {
        let prefix = entry.url.parse::<Target>().map_err(|why| why.to_string())?;
        let mut credentials = Credentials::default();
        if let Some(file) = entry.token_file {
            credentials = credentials.token_file(beside(file));
        }
        if let Some(file) = entry.headers_file {
            credentials = credentials.headers_file(beside(file));
        }
        if let Some(file) = entry.tls_ca {
            credentials = credentials.tls_ca(beside(file));
        }
        match (entry.tls_cert.map(beside), entry.tls_key.map(beside)) {
            (Some(cert), Some(key)) => Ok((prefix, credentials.tls_certificate(cert, key))),
            (None, None) => Ok((prefix, credentials)),
            _ => Err(format!("{prefix} needs both `tls-cert` and `tls-key`")),
        }
    };
    file.target.into_iter().map(parse).collect()
}
