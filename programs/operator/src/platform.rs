//! How the Kubernetes cluster differs from others: who chooses the ids of a pod, and its IP family.

use std::env;

use anyhow::{Context, Result};
use clap::ValueEnum;
use kube::Client;

/// Who chooses the user and the group of the pods.
#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub enum UserIds {
    /// The operator, which takes those of the images.
    Fixed,
    /// An admission controller, which may refuse a pod that names its own.
    Platform,
}

impl UserIds {
    /// OpenShift gives each namespace a range of ids. Any account may list the API groups.
    pub async fn detect(client: &Client) -> Result<Self> {
        let found = client.list_api_groups().await.context("cannot list the API groups")?;
        let is_openshift = found.groups.iter().any(|group| group.name == "security.openshift.io");
        Ok(if is_openshift { Self::Platform } else { Self::Fixed })
    }
}

/// Where pods reach the API server. Kubernetes promises a certificate only for this address.
pub fn api_origin() -> String {
    let port = env::var("KUBERNETES_SERVICE_PORT").unwrap_or("443".to_owned());
    format!("https://{}", address(&api_host(), port))
}

/// `HOST:PORT` for a host of the cluster's primary IP family, which is that of the API server.
pub fn address(host: &str, port: impl std::fmt::Display) -> String {
    if api_host().contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn api_host() -> String {
    env::var("KUBERNETES_SERVICE_HOST").unwrap_or("kubernetes.default.svc".to_owned())
}
