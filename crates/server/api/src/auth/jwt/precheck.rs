//! What a node adds to a command on an issuer, and checks of it, before it proposes it.

use quorate_jwt::{Address, KeySet, hash, read_keys};
use quorate_net::{ProbeTrust, probe_config};
use quorate_proto::{
    auth::v1::PublicKey,
    command::v1::{CreateIssuer, Reason, Refusal, UpdateIssuer, command::Op},
    refusal,
};

/// Replaces a given key set by its public keys, so that nothing else of it enters the log.
pub(crate) fn prepare(op: &mut Op) -> Result<(), Refusal> {
    match op {
        Op::CreateIssuer(CreateIssuer { request: Some(request), keys, salt }) => {
            let jwks_url = Some(&*request.jwks_url).filter(|url| !url.is_empty());
            *keys = check(core::mem::take(&mut request.jwks), jwks_url, &request.ca)?;
            if keys.is_empty() && jwks_url.is_none() {
                Address::parse(&request.url).map_err(|fault| {
                    invalid(format!("`url`: {fault}; or give the keys or their address"))
                })?;
            }
            *salt = hash(&[quorate_runtime::random().as_bytes()]);
        }
        Op::UpdateIssuer(UpdateIssuer { request: Some(request), keys }) => {
            let jwks = core::mem::take(&mut request.jwks);
            *keys = check(jwks, request.jwks_url.as_deref(), request.ca())?;
        }
        _ => {}
    }
    Ok(())
}

fn check(jwks: String, jwks_url: Option<&str>, ca: &str) -> Result<Vec<PublicKey>, Refusal> {
    if ca.contains("PRIVATE KEY") {
        return Err(invalid("`ca` has a private key: give only certificates"));
    }
    if !ca.is_empty() {
        probe_config(ProbeTrust::Cas(ca)).map_err(|fault| invalid(format!("`ca`: {fault}")))?;
    }
    match (&*jwks, jwks_url) {
        ("", None | Some("")) => Ok(Vec::new()),
        ("", Some(url)) => Address::parse(url)
            .map(|_| Vec::new())
            .map_err(|fault| invalid(format!("`jwks_url`: {fault}"))),
        (_, None) => {
            let KeySet { keys, skipped } =
                read_keys(jwks.as_bytes()).map_err(|fault| invalid(format!("`jwks`: {fault}")))?;
            if !skipped.is_empty() {
                tracing::info!(skipped, "skipped keys of an issuer");
            }
            Ok(keys)
        }
        (_, Some(_)) => Err(invalid("set only one of `jwks` and `jwks_url`")),
    }
}

fn invalid(message: impl Into<String>) -> Refusal {
    refusal(Reason::InvalidArgument, message)
}
