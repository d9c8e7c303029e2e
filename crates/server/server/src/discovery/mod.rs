//! What a node does for discovery besides its gRPC service: it probes instances and answers DNS.

mod dns;
mod listing;
mod probe;
mod prober;
mod records;
mod settings;
mod targets;

pub(crate) use dns::{CONNECTIONS_MAX as DNS_CONNECTIONS_MAX, DnsSockets};
pub(crate) use probe::IN_FLIGHT_MAX as PROBES_MAX;
pub(crate) use prober::probe_share;
pub(crate) use settings::DiscoverySettings;
pub(crate) use targets::ProbeTargets;
