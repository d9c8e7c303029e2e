//! `quorate service xds-bootstrap`: the file with which a gRPC client finds the nodes (gRFC A27).
//!
//! The file is for an application, so it never gets the token or the certificate of this command.
//! A client moves freely only among the addresses of one server URI; further servers are a fallback
//! that it uses only while it lacks a resource (gRFC A71).

use std::{
    net::{SocketAddr, SocketAddrV4},
    path::{self, Path, PathBuf},
};

use clap::Args;
use serde_json::{Value, json};

use crate::cli::{Error, common::Input, context::Context, output::say};
use quorate_client::Token;
use quorate_proto::{NODE_SERVICE, discovery::v1::ResolveRequest};

const TOKEN_FILE_BYTES_MAX: u64 = 2 * Token::BYTES_MAX as u64;

/// Flags of `service xds-bootstrap`.
#[derive(Debug, Args)]
pub struct BootstrapArgs {
    /// The client's zone, whose instances it prefers
    #[arg(long)]
    zone: Option<String>,
    /// The client's name in the nodes' logs
    #[arg(long, value_name = "NAME", default_value = "grpc-client")]
    node_id: String,
    /// Where the client finds xDS, best one DNS name of all nodes [default: ask the cluster]
    #[arg(long = "server", value_name = "HOST:PORT|URI,...", value_delimiter = ',')]
    #[arg(value_parser = server)]
    servers: Vec<String>,
    /// Fail over among IPv4 addresses; only for gRPC's C core (Python, C++), and without TLS
    #[arg(long)]
    c_core: bool,
    /// Path of the CAs that the client trusts (PEM) [default: --tls-ca]
    #[arg(long, value_name = "FILE")]
    client_ca: Option<PathBuf>,
    /// Path of the client's certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "client_key")]
    client_cert: Option<PathBuf>,
    /// Path of its private key (PEM)
    #[arg(long, value_name = "FILE", requires = "client_cert")]
    client_key: Option<PathBuf>,
    /// Copy the client's token from this file into the output; - reads standard input
    #[arg(long, value_name = "FILE")]
    client_token_file: Option<Input>,
    /// Path of the client's JWT, which it reads again before that expires; needs TLS
    #[arg(long, value_name = "FILE", conflicts_with = "client_token_file")]
    client_jwt_file: Option<PathBuf>,
}

pub(super) async fn bootstrap(context: &Context, args: BootstrapArgs) -> Result<(), Error> {
    let credentials = credentials(&args, args.client_ca.as_ref().or(context.ca.as_ref()))?;
    // The client for Node.js refuses a file without a locality.
    let locality = args.zone.map_or_else(|| json!({}), |zone| json!({ "zone": zone }));
    let mut node = json!({ "id": args.node_id, "locality": locality });
    if let Some(file) = &args.client_token_file {
        let text = file.text(TOKEN_FILE_BYTES_MAX).map_err(|why| why.to_string());
        let token = text.and_then(|text| text.parse::<Token>().map_err(|why| why.to_string()));
        // The name may be a token that was mistaken for its file.
        let token = token.map_err(|why| Error::Usage(format!("--client-token-file: {why}")))?;
        if token.is_jwt() {
            say("warning: this copy of the JWT is never renewed; pass --client-jwt-file instead");
        }
        node["metadata"] = json!({ "quorate.token": token.expose() });
    }
    let jwt = args.client_jwt_file.as_deref().map(|file| call_credentials(file, &credentials));
    let jwt = jwt.transpose()?;
    let mut servers =
        if args.servers.is_empty() { published(context).await? } else { args.servers };
    if args.c_core {
        if credentials["type"] == "tls"
            || servers.iter().any(|server| server.parse::<SocketAddrV4>().is_err())
        {
            let what = "--c-core needs IPv4 addresses without TLS; omit it, and use a DNS name";
            return Err(Error::Usage(what.to_owned()));
        }
        servers = vec![format!("ipv4:{}", servers.join(","))];
    }
    if servers.len() > 1 {
        say(
            "warning: a running client cannot fail over with this file: while its node is down, it \
             gets no updates\n\
             hint: pass one DNS name of all nodes as --server, or --c-core for Python and C++",
        );
    }
    let has_token = args.client_token_file.is_some() || jwt.is_some();
    if context.has_token() && !has_token && args.client_cert.is_none() {
        say(
            "warning: the file has no credentials; pass --client-token-file if the client needs them",
        );
    }
    let entry = |uri: String| {
        let mut entry = json!({ "server_uri": uri, "channel_creds": [credentials], "server_features": ["xds_v3"] });
        if let Some(jwt) = &jwt {
            entry["call_creds"] = json!([jwt]);
        }
        entry
    };
    let servers = Value::from_iter(servers.into_iter().map(entry));
    let file = json!({ "xds_servers": servers, "node": node });
    if context.show.is_json() {
        context.show.json(&file)
    } else {
        context.show.line(&format!("{file:#}"))
    }
}

/// Parses an address or a URI into a server URI.
fn server(text: &str) -> Result<String, String> {
    let address = match text.rsplit_once('/') {
        Some((_, end)) if text.contains("://") => end,
        _ => text,
    };
    // gRPC also takes schemes without slashes, and lists.
    let lists = ["", "dns:", "ipv4:", "ipv6:"].map(|scheme| address.strip_prefix(scheme));
    let is_valid =
        |list: &str| list.split(',').all(|one| quorate_types::check_address(one).is_ok());
    if (text.starts_with("http") && text.contains("://"))
        || !lists.into_iter().flatten().any(is_valid)
    {
        return Err(format!("`{text}` is neither HOST:PORT nor a URI such as dns:///HOST:PORT"));
    }
    let is_complete = text.contains("://") || text.parse::<SocketAddr>().is_ok();
    Ok(if is_complete { text.to_owned() } else { format!("dns:///{text}") })
}

/// The distinct server URIs of the registered nodes.
async fn published(context: &Context) -> Result<Vec<String>, Error> {
    let request = ResolveRequest { service: NODE_SERVICE.into(), ..Default::default() };
    let nodes = context.client.discovery().resolve_all(request).await?.instances;
    let addresses = nodes.iter().filter_map(|node| node.metadata.get("xds_address"));
    let mut servers = Vec::from_iter(addresses.filter_map(|address| server(address).ok()));
    if servers.is_empty() {
        let hint = "start the nodes with --xds-listen, or `quorate up --xds`; or pass --server";
        return Err(Error::with_hint("no node serves xDS", hint));
    }
    if servers.len() == 1 && nodes.len() > 1 {
        say("warning: a client cannot fail over, because only one node has --xds-listen");
    }
    servers.sort_unstable();
    servers.dedup();
    Ok(servers)
}

/// The channel credentials (gRFC A65). The files are not read: they may be on another machine.
fn credentials(args: &BootstrapArgs, ca: Option<&PathBuf>) -> Result<Value, Error> {
    if ca.is_none() {
        return match args.client_cert {
            Some(_) => Err(Error::Usage("--client-cert also needs --client-ca".to_owned())),
            None => Ok(json!({ "type": "insecure" })),
        };
    }
    let mut config = json!({});
    for (key, file) in [
        ("ca_certificate_file", ca),
        ("certificate_file", args.client_cert.as_ref()),
        ("private_key_file", args.client_key.as_ref()),
    ] {
        let Some(file) = file else { continue };
        config[key] = absolute(file)?.into();
    }
    Ok(json!({ "type": "tls", "config": config }))
}

/// The call credentials of a JWT in a file (gRFC A97). gRPC sends them only over TLS.
fn call_credentials(file: &Path, channel: &Value) -> Result<Value, Error> {
    if channel["type"] != "tls" {
        return Err(Error::Usage("--client-jwt-file also needs --client-ca".to_owned()));
    }
    Ok(json!({ "type": "jwt_token_file", "config": { "jwt_token_file": absolute(file)? } }))
}

fn absolute(file: &Path) -> Result<String, Error> {
    let failed = |why| Error::Usage(format!("{}: {why}", file.display()));
    Ok(path::absolute(file).map_err(failed)?.display().to_string())
}
