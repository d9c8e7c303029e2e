//! The validated settings of probes and DNS.

use std::net::SocketAddr;

use hickory_proto::rr::Name;

use super::targets::ProbeTargets;

/// The longest domain, in bytes. It leaves space for the labels before it.
const DOMAIN_BYTES_MAX: usize = 100;

/// The settings of probes and DNS.
#[derive(Clone, Debug)]
pub(crate) struct DiscoverySettings {
    pub(crate) probe_targets: ProbeTargets,
    /// `None` if DNS is off.
    pub(crate) dns_listen: Option<SocketAddr>,
    pub(crate) dns_domain: Name,
}

impl DiscoverySettings {
    /// The error is the name of the invalid setting and the reason.
    pub(crate) fn parse(
        targets: &str,
        dns_listen: Option<SocketAddr>,
        domain: &str,
    ) -> Result<Self, (&'static str, String)> {
        let probe_targets = targets.parse().map_err(|reason| ("--probe-targets", reason))?;
        let dns_domain = Name::from_ascii(format!("{}.", domain.trim_end_matches('.')))
            .ok()
            .filter(|name| !name.is_root() && domain.len() <= DOMAIN_BYTES_MAX)
            .ok_or_else(|| {
                let reason =
                    format!("`{domain}` is not a DNS name of 1 to {DOMAIN_BYTES_MAX} bytes");
                ("--dns-domain", reason)
            })?;
        Ok(Self { probe_targets, dns_listen, dns_domain })
    }
}
