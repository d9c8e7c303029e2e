//! Reads the issuer of Kubernetes' service accounts, and reads and changes the operator's issuer in a
//! cluster.

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, api::GetParams, core::Request};
use quorate_client::Client;
use quorate_operator_plan::{Binding, ISSUER, Issuer, Match, Trust};
use quorate_proto::auth::v1 as pb;
use serde_json::Value;

use crate::{names::CA, platform::api_origin};

/// Kubernetes keeps its CA in this ConfigMap, in each namespace.
const ROOT_CA: &str = "kube-root-ca.crt";

/// The issuer, without audiences. By default, each service account may read this and the keys.
pub async fn discover(client: &kube::Client, namespace: &str) -> Result<Issuer> {
    let request =
        Request::new("/.well-known").get("openid-configuration", &GetParams::default())?;
    let maps = Api::<ConfigMap>::namespaced(client.clone(), namespace);
    let (found, root) = tokio::try_join!(client.request::<Value>(request), maps.get(ROOT_CA))?;
    let ca = root.data.as_ref().and_then(|data| data.get(CA));
    Ok(Issuer {
        url: found["issuer"].as_str().context("the API server names no issuer")?.to_owned(),
        // The address in the document is often one that pods cannot reach.
        jwks_url: format!("{}/openid/v1/jwks", api_origin()),
        ca: ca.with_context(|| format!("the ConfigMap {ROOT_CA} has no {CA}"))?.trim().to_owned(),
        audiences: Vec::new(),
    })
}

pub async fn trust(client: &Client) -> Result<Option<Trust>> {
    let request = pb::ListIssuersRequest { prefix: ISSUER.to_owned(), ..Default::default() };
    let issuers = client.all_pages(request).await?.issuers;
    let Some(found) = issuers.into_iter().find(|issuer| issuer.name == ISSUER) else {
        return Ok(None);
    };
    let request = pb::ListBindingsRequest { issuer: found.name, ..Default::default() };
    let binding = |bound: pb::Binding| {
        let kind = match bound.r#match() {
            pb::Match::Subject => Match::Subject,
            pb::Match::SubjectPrefix => Match::Prefix,
            pb::Match::Group => Match::Group,
            pb::Match::Unspecified => return None,
        };
        Some(Binding { kind, subject: bound.name, roles: bound.roles.into_iter().collect() })
    };
    let bindings = client.all_pages(request).await?.bindings;
    let pb::Issuer { url, jwks_url, ca, audiences, refresh_error, .. } = found;
    Ok(Some(Trust {
        issuer: Issuer { url, jwks_url, ca: ca.trim().to_owned(), audiences },
        bindings: bindings.into_iter().filter_map(binding).collect(),
        refresh_error: Some(refresh_error).filter(|error| !error.is_empty()),
    }))
}

pub async fn create(client: &Client, issuer: Issuer) -> Result<()> {
    let name = ISSUER.to_owned();
    let Issuer { url, jwks_url, ca, audiences } = issuer;
    let request =
        pb::CreateIssuerRequest { name, url, jwks_url, ca, audiences, ..Default::default() };
    client.auth().create_issuer(request).await?;
    Ok(())
}

pub async fn update(client: &Client, issuer: Issuer) -> Result<()> {
    let request = pb::UpdateIssuerRequest {
        name: ISSUER.to_owned(),
        audiences: issuer.audiences,
        jwks_url: Some(issuer.jwks_url),
        ca: Some(issuer.ca),
        ..Default::default()
    };
    client.auth().update_issuer(request).await?;
    Ok(())
}

pub async fn delete(client: &Client) -> Result<()> {
    let request = pb::DeleteIssuerRequest { name: ISSUER.to_owned(), ..Default::default() };
    client.auth().delete_issuer(request).await?;
    Ok(())
}

/// Tries each binding, and returns the first refusal.
pub async fn bind(client: &Client, bindings: &[Binding]) -> Result<()> {
    let mut result = Ok(());
    for binding in bindings {
        let request =
            pb::SetBindingRequest { binding: Some(encode(binding)), ..Default::default() };
        let bound = client.auth().set_binding(request).await;
        result = result.and(bound.map(drop).with_context(|| binding.subject.clone()));
    }
    result
}

pub async fn unbind(client: &Client, binding: &Binding) -> Result<()> {
    let pb::Binding { issuer, r#match, name, .. } = encode(binding);
    let request = pb::DeleteBindingRequest { issuer, r#match, name, ..Default::default() };
    client.auth().delete_binding(request).await?;
    Ok(())
}

fn encode(binding: &Binding) -> pb::Binding {
    let kind = match binding.kind {
        Match::Subject => pb::Match::Subject,
        Match::Prefix => pb::Match::SubjectPrefix,
        Match::Group => pb::Match::Group,
    };
    pb::Binding {
        issuer: ISSUER.to_owned(),
        r#match: kind.into(),
        name: binding.subject.clone(),
        user: String::new(),
        roles: binding.roles.iter().cloned().collect(),
    }
}
