//! Loads the certificates of a node's listeners for clients, for peers and for the admin pages.

use std::sync::Arc;

use crate::{Error, ValidConfig, settings::secure::dialled_hosts};
use quorate_net::Tls;

/// The certificates of the listeners; plaintext if `None`.
#[derive(Clone, Debug)]
pub(crate) struct Certificates {
    pub(crate) client: Option<Arc<Tls>>,
    pub(crate) peer: Option<Arc<Tls>>,
    pub(crate) admin: Option<Arc<Tls>>,
}

impl Certificates {
    pub(crate) fn read(config: &ValidConfig) -> Result<Self, Error> {
        let mut hosts = dialled_hosts(config.advertise.as_deref(), config.listen);
        for adapter in &config.adapters {
            // Only the host is used, so any port will do.
            hosts.extend(dialled_hosts(adapter.address(0).as_deref(), adapter.listen));
        }
        hosts.sort_unstable();
        hosts.dedup();
        let is_optional = config.given.tls_client_cert_optional;
        let load = if is_optional { Tls::for_any_clients } else { Tls::for_clients };
        let client = config.tls.clone().map(|files| load(files, hosts)).transpose()?;
        let admin = if config.given.admin_tls { config.tls.clone() } else { None };
        let admin = admin.map(Tls::for_scrapers).transpose()?;
        let hosts = dialled_hosts(config.peer_advertise.as_deref(), config.peer_listen);
        let peer = config.peer_tls.clone().map(|tls| Tls::for_peers(tls.files, hosts, tls.name));
        let peer = peer.transpose()?;
        if let (Some(client), Some(peer)) = (&client, &peer) {
            Tls::keep_apart(peer, client)?;
        }
        Ok(Self { client, peer, admin })
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Arc<Tls>> {
        [self.client.clone(), self.peer.clone(), self.admin.clone()].into_iter().flatten()
    }
}
