//! The addresses of a test cluster's optional listeners.

use std::net::SocketAddr;

use super::Cluster;

impl Cluster {
    /// The address of a node's etcd API.
    ///
    /// # Panics
    /// If the cluster was not built with [`etcd`](crate::ClusterBuilder::etcd).
    #[must_use]
    pub fn etcd_address(&self, id: u64) -> SocketAddr {
        self.member(id).spec.addresses.etcd.expect("the cluster was built without `etcd()`")
    }

    /// The address of a node's listener for Kafka's protocol.
    ///
    /// # Panics
    /// If the cluster was not built with [`kafka`](crate::ClusterBuilder::kafka).
    #[must_use]
    pub fn kafka_address(&self, id: u64) -> SocketAddr {
        self.member(id).spec.addresses.kafka.expect("the cluster was built without `kafka()`")
    }

    /// The address of a node's xDS service.
    ///
    /// # Panics
    /// If the cluster was not built with [`xds`](crate::ClusterBuilder::xds).
    #[must_use]
    pub fn xds_address(&self, id: u64) -> SocketAddr {
        self.member(id).spec.addresses.xds.expect("the cluster was built without `xds()`")
    }

    /// The address of a node's flagd sync service.
    ///
    /// # Panics
    /// If the cluster was not built with [`flagd`](crate::ClusterBuilder::flagd).
    #[must_use]
    pub fn flagd_address(&self, id: u64) -> SocketAddr {
        self.member(id).spec.addresses.flagd.expect("the cluster was built without `flagd()`")
    }

    /// The address of a node's listener for Spring Cloud Config and CloudEvents.
    ///
    /// # Panics
    /// If the cluster was not built with [`http`](crate::ClusterBuilder::http).
    #[must_use]
    pub fn http_address(&self, id: u64) -> SocketAddr {
        self.member(id).spec.addresses.http.expect("the cluster was built without `http()`")
    }
}
