//! Gives a new cluster its first administrator, and warns while other machines or other users of
//! this one can bypass permissions.
//!
//! The first token takes effect only in a cluster without users, so a later start never brings back
//! a revoked one.

use std::{net::SocketAddr, path::Path};

use tokio::time::{Instant, sleep};

use crate::{Addresses, ConfigError, health::NodeHealth};
use quorate_net::Token;
use quorate_proto::{
    auth::v1::{InitRequest, Mode, Secret},
    command::v1::command::Op,
};
use quorate_replica::Handle;
use quorate_runtime::private;
use quorate_types::Duration;

/// The time limit of an attempt, and the delay after it.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// How often the mode is checked for a warning.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How often the warning about a missing first administrator is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// How many levels of the data directory are checked for permissions.
const DATA_DEPTH: usize = 2;

/// Warns if other users have any permission on the data directory or its files.
pub(crate) fn warn_if_exposed(data_dir: &Path) {
    let exposed = private::exposed(data_dir, DATA_DEPTH);
    if let Some((path, mode)) = exposed.first() {
        tracing::warn!(
            dir = %data_dir.display(), path = %path.display(), mode = format_args!("{mode:04o}"),
            paths = exposed.len(),
            "the data directory is not private to its owner; run `chmod -R go=` on it"
        );
    }
}

/// Reads `--admin-token-file`, if it is set.
pub(crate) fn read_first_token(file: &Path) -> Result<Option<Secret>, ConfigError> {
    if file.as_os_str().is_empty() {
        return Ok(None);
    }
    match Token::from_file(file) {
        Ok(token) if token.is_jwt() => {
            let why = "the file has a JWT; the first token must begin with `qt_`".to_owned();
            Err(ConfigError::Setting { setting: "--admin-token-file", why })
        }
        Ok(token) => Ok(Some(token.secret())),
        Err(reason) => {
            Err(ConfigError::Setting { setting: "--admin-token-file", why: reason.to_string() })
        }
    }
}

/// Proposes the first token, if there is one, and then follows the mode.
pub(crate) async fn secure(
    health: NodeHealth,
    first: Option<Secret>,
    addresses: Addresses,
    has_peer_tls: bool,
) {
    if let Some(secret) = first {
        initialize(&health.handle, secret).await;
        health.set_has_users();
    }
    let public =
        |address: SocketAddr| (!address.ip().to_canonical().is_loopback()).then_some(address);
    let client = public(addresses.client);
    let peer = if has_peer_tls { None } else { public(addresses.peer) };
    let adapter = addresses.adapters().find_map(|(_, address)| public(address));
    if client.or(adapter).or(peer).is_some() {
        tokio::join!(
            warn_without_administrator(&health.handle, client.or(peer)),
            warn(&health.handle, client.or(adapter), peer),
        );
    }
}

/// Returns once the cluster has users, whichever node's token came first.
async fn initialize(node: &Handle, secret: Secret) {
    let request = InitRequest { secret: Some(secret), ttl: None, mode: Mode::Enforce.into() };
    let has_users = || node.view().auth_head().is_ok_and(|head| head.version != 0);
    while !has_users() {
        let proposed =
            node.propose(Op::InitAuth(request.clone()), Some(Instant::now() + ATTEMPT_TIMEOUT));
        if let Err(refused) = proposed.await {
            tracing::debug!(error = refused.message, "first token not proposed yet");
        }
        if !has_users() {
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Waits until the state is current. That of a node that has just started may be old.
async fn catch_up(node: &Handle) {
    while node.read_barrier(Some(Instant::now() + ATTEMPT_TIMEOUT)).await.is_err() {
        sleep(RETRY_INTERVAL).await;
    }
}

/// Warns until the cluster has users, if other machines can propose the first at `address`.
async fn warn_without_administrator(node: &Handle, address: Option<SocketAddr>) {
    let Some(address) = address else { return };
    catch_up(node).await;
    while node.view().auth_head().is_ok_and(|head| head.version == 0) {
        tracing::warn!(
            %address,
            "any caller can make itself the first administrator; run `quorate auth init`, or set --admin-token-file"
        );
        sleep(REPEAT_INTERVAL).await;
    }
}

/// Logs at each change of the mode what other machines can do. `client` is an address for clients
/// if they can reach it, `peer` that for peers if they need no certificate either.
async fn warn(node: &Handle, client: Option<SocketAddr>, peer: Option<SocketAddr>) {
    catch_up(node).await;
    let mut before = None;
    loop {
        let is_enforced = node.view().auth_head().ok().map(|head| head.mode == Mode::Enforce);
        let changed_to = if is_enforced == before { None } else { is_enforced };
        match (changed_to, client, peer) {
            (Some(false), Some(address), _) => tracing::warn!(
                %address,
                "permissions are not enforced, so any client may do everything; see `quorate auth --help`"
            ),
            (Some(true), _, Some(address)) => tracing::warn!(
                %address,
                "the peer port has no TLS, so its callers bypass permissions; set --peer-tls-cert"
            ),
            _ => {}
        }
        before = is_enforced;
        sleep(CHECK_INTERVAL).await;
    }
}
