//! The optional listeners that speak another project's protocol, each described once.
//!
//! They have the certificates and the limits of the listener for clients. A new one needs a row
//! here and its settings; the compiler then asks for its address, its validation and its front end.

/// An optional listener that speaks another project's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Adapter {
    /// etcd's v3 API.
    Etcd,
    /// Kafka's protocol.
    Kafka,
    /// The aggregated discovery service, for gRPC clients.
    Xds,
    /// flagd's sync service, for OpenFeature providers.
    Flagd,
    /// Spring Cloud Config and CloudEvents.
    Http,
}

/// What distinguishes an [`Adapter`] from the others.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct AdapterInfo {
    /// The adapter's name in logs and metrics, and the first word of its settings.
    pub name: &'static str,
    /// The flag that enables the adapter.
    pub listen_flag: &'static str,
    /// The flag with the adapter's address for clients, if the node publishes one.
    pub advertise_flag: Option<&'static str>,
    /// The offset of the adapter's usual port from the port for clients.
    pub port_offset: u16,
    /// Whether its clients use another node only after their connection has closed. A node that cannot
    /// serve closes and refuses these connections.
    pub has_sticky_clients: bool,
}

impl Adapter {
    /// All adapters, ordered by port.
    pub const ALL: [Self; 5] = [Self::Etcd, Self::Kafka, Self::Xds, Self::Flagd, Self::Http];

    /// The adapter's description.
    #[must_use]
    pub const fn info(self) -> AdapterInfo {
        let (name, listen_flag, advertise_flag, port_offset, has_sticky_clients) = match self {
            Self::Etcd => ("etcd", "--etcd-listen", Some("--etcd-advertise"), 30, false),
            Self::Kafka => ("kafka", "--kafka-listen", Some("--kafka-advertise"), 40, true),
            Self::Xds => ("xds", "--xds-listen", Some("--xds-advertise"), 60, true),
            Self::Flagd => ("flagd", "--flagd-listen", None, 70, true),
            Self::Http => ("http", "--http-listen", None, 80, false),
        };
        AdapterInfo { name, listen_flag, advertise_flag, port_offset, has_sticky_clients }
    }
}
