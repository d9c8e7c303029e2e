//! Opens connections to a member, although its name may resolve wrongly, slowly or not at all.
//!
//! The control lane [finds](find) the peer. It tries the last good address and those of the name at
//! once. If none answers soon, it adds the address from which the peer has connected, and asks the
//! peer to dial back. The first connection on which the peer proves its identity wins, and all other
//! connections [follow](open) it. No connection waits for DNS while there is another way (decision 61).

pub(crate) mod handshake;
pub(crate) mod tunnel;

use std::{collections::BTreeSet, net::SocketAddr, pin::pin, sync::Arc};

use tokio::{
    select,
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};
use tonic::transport::Channel;
use tracing::warn;

use quorate_types::{Duration, NodeId, lock};

use crate::{
    channel::{connect_to, names::Answer},
    dial::handshake::{Failure, introduce},
    inbox::Inbox,
    link::Link,
    shared::TransportShared,
};

/// How long the usual addresses are tried alone.
const FALLBACK_DELAY: Duration = Duration::from_millis(250);

/// How long an attempt waits for a lookup. The next attempt uses a later answer.
const LOOKUP_WAIT: Duration = Duration::from_secs(1);

/// Opens another connection to a member, for a lane or for large transfers.
///
/// # Errors
/// Why there is none; also while the control lane has not found the member.
pub(crate) async fn open(shared: &TransportShared, to: NodeId) -> Result<Channel, String> {
    let link = shared.link(to).ok_or_else(|| format!("node {to} is not a peer"))?;
    let Some(address) = link.address() else { return tunnel::request(&link).await };
    let name = shared.address_of(to)?;
    let mut direct = pin!(connect_to(address, &name, shared.options.tls.as_ref()));
    // A firewall may keep the control connection, and block new ones.
    match timeout(FALLBACK_DELAY, &mut direct).await {
        Ok(Ok(channel)) => Ok(channel),
        Ok(Err(reason)) => tunnel::request(&link).await.map_err(|_| reason),
        Err(_) => select! {
            biased;
            Ok(channel) = direct => Ok(channel),
            Ok(channel) = tunnel::request(&link) => Ok(channel),
            else => Err(format!("cannot connect to {address}: timed out")),
        },
    }
}

/// Opens the control connection, with a handshake.
///
/// # Errors
/// Why each way has failed.
pub(crate) async fn find(
    shared: &Arc<TransportShared>,
    inbox: &Arc<dyn Inbox>,
    link: &Arc<Link>,
) -> Result<Channel, String> {
    let mut attempts = Attempts::new(shared, inbox, link)?;
    let mut answers = link.lookups.refresh(&attempts.name);
    let mut callbacks = link.callbacks.subscribe();
    let port = port_of_name(&attempts.name);
    let last_good = lock(&shared.last_good).get(&link.peer).copied();
    // Only a DNS name needs the remembered address. A literal one cannot fail to resolve.
    attempts.dial(if port.is_some() { last_good } else { None });
    let began = Instant::now();
    let mut falls_back = false;
    let mut has_requested_tunnel = false;
    loop {
        let answer = answers.borrow_and_update().clone();
        attempts.dial(answer.addresses.iter().copied());
        let awaits_lookup = answer.is_pending() && began.elapsed() < LOOKUP_WAIT;
        falls_back |= began.elapsed() >= FALLBACK_DELAY;
        falls_back |= attempts.running.is_empty() && !awaits_lookup;
        if falls_back {
            let source = *lock(&link.source);
            attempts.dial(source.zip(port).map(SocketAddr::from));
            if !has_requested_tunnel && callbacks.borrow_and_update().is_some() {
                attempts.spawn(None);
                has_requested_tunnel = true;
            }
        }
        if attempts.running.is_empty() && !awaits_lookup {
            attempts.report_refusals(&answer);
            return Err(attempts.reasons(&answer));
        }
        let next = began + if falls_back { LOOKUP_WAIT } else { FALLBACK_DELAY };
        select! {
            biased;
            ended = attempts.next(), if !attempts.running.is_empty() => {
                if let Some(channel) = ended {
                    return Ok(channel);
                }
            }
            _ = answers.changed() => {}
            _ = callbacks.changed(), if falls_back => has_requested_tunnel = false,
            () = sleep_until(next), if !falls_back || awaits_lookup => {}
        }
    }
}

/// Checks, while the control lane is connected, that the peer's name resolves and leads to the peer.
///
/// # Errors
/// Why this node depends on a remembered address, or on the peer.
pub(crate) async fn check(
    shared: &Arc<TransportShared>,
    inbox: &Arc<dyn Inbox>,
    link: &Arc<Link>,
) -> Result<(), String> {
    let mut attempts = Attempts::new(shared, inbox, link)?;
    let mut answers = link.lookups.refresh(&attempts.name);
    let answered = async { answers.wait_for(|answer| !answer.is_pending()).await.is_ok() };
    // The answer shows whether the time has run out.
    let _ = timeout(LOOKUP_WAIT * 2, answered).await;
    let answer = answers.borrow().clone();
    let mut is_found = link.address().is_some_and(|address| answer.addresses.contains(&address));
    if !is_found {
        attempts.dial(answer.addresses.iter().copied());
    }
    while !is_found && !attempts.running.is_empty() {
        is_found = attempts.next().await.is_some();
    }
    if is_found { answer.problem().map_or(Ok(()), Err) } else { Err(attempts.reasons(&answer)) }
}

/// The port of a `host:port`, unless the host is a literal address.
fn port_of_name(name: &str) -> Option<u16> {
    if name.parse::<SocketAddr>().is_ok() {
        return None;
    }
    name.rsplit_once(':')?.1.parse().ok()
}

/// Concurrent attempts to reach a peer. The address of an attempt is `None` for a tunnel.
struct Attempts {
    shared: Arc<TransportShared>,
    inbox: Arc<dyn Inbox>,
    link: Arc<Link>,
    name: String,
    dialled: BTreeSet<SocketAddr>,
    running: JoinSet<(Option<SocketAddr>, Result<Channel, Failure>)>,
    failed: Vec<(Option<SocketAddr>, Failure)>,
}

impl Attempts {
    fn new(
        shared: &Arc<TransportShared>,
        inbox: &Arc<dyn Inbox>,
        link: &Arc<Link>,
    ) -> Result<Self, String> {
        Ok(Self {
            name: shared.address_of(link.peer)?,
            shared: Arc::clone(shared),
            inbox: Arc::clone(inbox),
            link: Arc::clone(link),
            dialled: BTreeSet::new(),
            running: JoinSet::new(),
            failed: Vec::new(),
        })
    }

    /// Tries the addresses that were not tried yet.
    fn dial(&mut self, addresses: impl IntoIterator<Item = SocketAddr>) {
        for address in addresses {
            if self.dialled.insert(address) {
                self.spawn(Some(address));
            }
        }
    }

    /// Starts an attempt at an address. Without one, it asks the peer to dial back.
    fn spawn(&mut self, address: Option<SocketAddr>) {
        let shared = Arc::clone(&self.shared);
        let inbox = Arc::clone(&self.inbox);
        let link = Arc::clone(&self.link);
        let name = self.name.clone();
        let attempt = async move {
            let channel = match address {
                Some(address) => connect_to(address, &name, shared.options.tls.as_ref()).await?,
                None => tunnel::request(&link).await?,
            };
            let mut introduced = introduce(&shared, &*inbox, &link, channel.clone()).await;
            if let (Err(failure), Some(address)) = (&mut introduced, address) {
                failure.reason = format!("{address}: {}", failure.reason);
            }
            introduced.map(|()| channel)
        };
        self.running.spawn(async move { (address, attempt.await) });
    }

    /// Waits for the end of an attempt, and records where it has found the peer. Cancel safe.
    async fn next(&mut self) -> Option<Channel> {
        match self.running.join_next().await?.ok()? {
            (address, Ok(channel)) => {
                self.link.set_address(address);
                if let Some(address) = address
                    && port_of_name(&self.name).is_some()
                {
                    remember(&self.shared, self.link.peer, address);
                }
                Some(channel)
            }
            (address, Err(failure)) => {
                self.failed.push((address, failure));
                None
            }
        }
    }

    /// A remembered address may belong to any other cluster by now, so its refusal proves nothing.
    fn report_refusals(&self, answer: &Answer) {
        for (address, failure) in &self.failed {
            let is_named = address.is_some_and(|address| answer.addresses.contains(&address));
            if let Some(refusal) = &failure.refusal
                && (is_named || self.shared.is_from_own_cluster(refusal))
            {
                self.shared.identity_refused(self.link.peer, refusal);
            }
        }
    }

    /// The failures as text, in an order that does not depend on their timing.
    fn reasons(&self, answer: &Answer) -> String {
        let failures = BTreeSet::from_iter(self.failed.iter().map(|(_, failed)| &failed.reason));
        Vec::from_iter(answer.problem().into_iter().chain(failures.into_iter().cloned())).join("; ")
    }
}

/// Records the last good address of a peer, in the background also on disk.
fn remember(shared: &Arc<TransportShared>, peer: NodeId, address: SocketAddr) {
    if lock(&shared.last_good).insert(peer, address) == Some(address) {
        return;
    }
    let context = Arc::clone(shared);
    shared.tasks.spawn(quorate_runtime::blocking(move || {
        let Some(data) = context.options.data.upgrade() else { return };
        let _turn = lock(&context.recording);
        let mut addresses = lock(&context.last_good).clone();
        let members = context.directory.peers();
        addresses.retain(|node, _| members.contains_key(node));
        if let Err(error) = data.record_peer_addresses(&addresses) {
            warn!(node = %context.directory.node_id, %error, "cannot record the peers' addresses");
        }
    }));
}
