//! Divides the process's file descriptors, so that connections never take those of the log.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::{Error, ValidConfig, admin, discovery};

/// The descriptors for the log, the state, snapshots, certificates, runtimes and the connections
/// that a node opens to its peers.
const RESERVED_DESCRIPTORS: usize = 256;

/// The fewest descriptors for the listeners of clients and peers with which a node starts.
const LISTENERS_MIN: usize = 192;

/// A node warns if the descriptors suffice for fewer connections of clients.
const CLIENTS_WARNED_BELOW: usize = 4_096;

/// The limit of open files that macOS always grants; it starts processes with 256.
const MACOS_OPEN_MAX: u64 = 10_240;

/// Raises the limit of open files as far as the system allows; many start at 1,024. If that is not
/// enough, it lowers the limits of connections.
///
/// # Errors
/// If too few descriptors are left for connections.
pub(super) fn reserve(config: &mut ValidConfig) -> Result<(), Error> {
    let dns = config.discovery.dns_listen.map_or(0, |_| discovery::DNS_CONNECTIONS_MAX);
    let reserved = RESERVED_DESCRIPTORS + discovery::PROBES_MAX + admin::CONNECTIONS_MAX + dns;
    let limits = &mut config.connections;
    let clients = limits.connections_max.saturating_add(limits.surplus_max());
    let peers = limits.peer_connections_max;
    let needed = reserved.saturating_add(clients).saturating_add(peers);
    let allowed = raise(needed);
    if allowed >= needed {
        return Ok(());
    }
    let Some((clients, peers)) = divide(allowed.saturating_sub(reserved), clients, peers) else {
        return Err(Error::Start(format!(
            "the limit of open files is {allowed}; raise it to {needed} (ulimit -n, LimitNOFILE)"
        )));
    };
    let clients = clients - limits.surplus_max().min(clients / 2);
    limits.connections_max = clients;
    limits.peer_connections_max = peers;
    let connections_max = clients;
    let peer_connections_max = peers;
    if clients < CLIENTS_WARNED_BELOW {
        tracing::warn!(
            allowed,
            needed,
            connections_max,
            peer_connections_max,
            "the limit of open files is too low, so fewer connections are accepted"
        );
    } else {
        tracing::info!(allowed, connections_max, "the limit of open files bounds the connections");
    }
    Ok(())
}

/// Returns the limit of open files afterwards.
fn raise(needed: usize) -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let set = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum });
    // macOS reports no maximum, but refuses to lift the limit entirely.
    if set(maximum).is_err() {
        for limit in [needed as u64, MACOS_OPEN_MAX] {
            let is_reached = current.is_none_or(|current| current >= limit);
            if is_reached || set(Some(limit)).is_ok() {
                break;
            }
        }
    }
    let allowed = getrlimit(Resource::Nofile).current;
    allowed.and_then(|allowed| allowed.try_into().ok()).unwrap_or(usize::MAX)
}

/// The connections of clients and of peers that fit into `left`. Peers can claim a quarter.
fn divide(left: usize, clients: usize, peers: usize) -> Option<(usize, usize)> {
    let peers = peers.min((left / 4).max(left.saturating_sub(clients)));
    (left >= LISTENERS_MIN).then(|| (left - peers, peers))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_and_peers_share_what_is_left() {
        assert_eq!(divide(4_000, 4_096, 256), Some((3_744, 256)));
        assert_eq!(divide(400, 4_096, 256), Some((300, 100)));
        assert_eq!(divide(200, 10, 256), Some((10, 190)));
        assert_eq!(divide(LISTENERS_MIN - 1, 4_096, 256), None);
    }
}
