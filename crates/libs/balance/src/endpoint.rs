//! An endpoint, which is one instance of a service, as described by a resolver. Contains only data.

use std::sync::Arc;

use crate::Error;

/// An instance of a service: its address, and properties for choosing it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[must_use]
pub struct Endpoint {
    id: Arc<str>,
    address: Arc<str>,
    /// The name for calls and certificates, if it is not the address.
    authority: Option<Arc<str>>,
    zone: Arc<str>,
    weight: u32,
    draining: bool,
    generation: u64,
}

impl Endpoint {
    /// The instance at `host:port`. Its id is its address by default.
    ///
    /// # Errors
    /// INVALID_ARGUMENT if it is not `host:port`.
    pub fn new(address: impl AsRef<str>) -> Result<Self, Error> {
        let address = address.as_ref();
        quorate_types::check_address(address)
            .map_err(|fault| Error::InvalidEndpoint(format!("endpoint {fault}")))?;
        let address: Arc<str> = address.into();
        let id = Arc::clone(&address);
        Ok(Self {
            id,
            address,
            authority: None,
            zone: "".into(),
            weight: 1,
            draining: false,
            generation: 0,
        })
    }

    /// Sets an id, which identifies the endpoint even if its address changes.
    pub fn with_id(mut self, id: impl AsRef<str>) -> Self {
        self.id = id.as_ref().into();
        self
    }

    /// Sets the `:authority` of calls and the host for which its certificate must be valid, as
    /// `host:port`: the name from which the address was resolved. Default: its address.
    ///
    /// # Errors
    /// INVALID_ARGUMENT if it is not `host:port`.
    pub fn with_authority(mut self, authority: impl AsRef<str>) -> Result<Self, Error> {
        self.authority = Some(Self::new(authority)?.address);
        Ok(self)
    }

    /// Sets its zone; empty is none.
    pub fn in_zone(mut self, zone: impl AsRef<str>) -> Self {
        self.zone = zone.as_ref().into();
        self
    }

    /// Sets its weight, for policies that use it. Zero counts as one.
    pub const fn with_weight(mut self, weight: u32) -> Self {
        self.weight = if weight == 0 { 1 } else { weight };
        self
    }

    /// Sets whether it is draining: it completes its current calls and accepts no new ones.
    pub const fn draining(mut self, draining: bool) -> Self {
        self.draining = draining;
        self
    }

    /// Sets a number that changes when the instance starts again with the same id and address. The
    /// balancer then ends its back-off or ejection, and connects at once. Default 0.
    pub const fn with_generation(mut self, generation: u64) -> Self {
        self.generation = generation;
        self
    }

    /// Its generation.
    #[must_use]
    pub const fn generation(&self) -> u64 {
        self.generation
    }

    /// Its id, unique among the endpoints of a balancer.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Its address as `host:port`.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The name for calls as `host:port`.
    #[must_use]
    pub fn authority(&self) -> &str {
        self.authority.as_deref().unwrap_or(&self.address)
    }

    /// Its zone; empty is none.
    #[must_use]
    pub fn zone(&self) -> &str {
        &self.zone
    }

    /// Its weight; at least 1.
    #[must_use]
    pub const fn weight(&self) -> u32 {
        self.weight
    }

    /// Whether it accepts no new calls.
    #[must_use]
    pub const fn is_draining(&self) -> bool {
        self.draining
    }

    pub(crate) const fn shared_id(&self) -> &Arc<str> {
        &self.id
    }

    pub(crate) const fn shared_address(&self) -> &Arc<str> {
        &self.address
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_host_and_a_port() {
        for good in ["127.0.0.1:1", "localhost:65535", "[::1]:7401", "node-1.zone:80"] {
            assert_eq!(Endpoint::new(good).expect(good).address(), good);
        }
        for bad in
            ["", "host", ":1", "host:", "host:x", "host:70000", "a b:1", "::1:80", "a/b:1", "u@h:1"]
        {
            let refused = Endpoint::new(bad).expect_err(bad);
            assert!(refused.to_string().contains(bad), "{refused}");
        }
    }

    #[test]
    fn an_endpoint_is_known_by_its_address_unless_it_has_an_id() {
        let plain = Endpoint::new("a:1").expect("it is well formed");
        assert_eq!((plain.id(), plain.weight(), plain.zone()), ("a:1", 1, ""));
        let named = plain.with_id("a").with_weight(0).in_zone("z").draining(true);
        assert_eq!((named.id(), named.weight(), named.zone()), ("a", 1, "z"));
        assert!(named.is_draining());
    }
}
