//! The instances of a service for DNS. Those of large services are cached for a second, so that a
//! small query does not cause much work each time.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use prost::Message as _;
use tokio::time::Instant;

use quorate_proto::{
    command::v1::Refusal,
    discovery::v1::{Instance, ResolveRequest},
};
use quorate_replica::to_refusal;
use quorate_state_machine::View;
use quorate_types::{Duration, lock};

/// A service is large if its instances have more bytes than this.
const LARGE_BYTES: usize = 32 << 10;
const CACHE_TTL: Duration = Duration::from_secs(1);
/// The most instances that are kept, and about the most that are read for one service.
const INSTANCES_MAX: usize = 50_000;
/// The most pages of `Resolve` that are read for one service.
const PAGES_MAX: usize = 16;

/// Instances with only their address, zone, weight and health.
#[derive(Debug)]
pub(super) struct Listing {
    pub(super) instances: Vec<Instance>,
    /// Whether these are all instances of the service.
    pub(super) is_complete: bool,
}

/// The listings of large services, each with its expiry.
#[derive(Debug, Default)]
pub(super) struct Listings(Mutex<BTreeMap<String, (Instant, Arc<Listing>)>>);

impl Listings {
    /// The first service with instances among the spellings of `prefix` and `name`, which is in
    /// lower case. `open` lists one spelling.
    pub(super) fn find_ignoring_case(
        view: &View,
        prefix: &str,
        name: &str,
        open: impl Fn(&str) -> Result<Arc<Listing>, Refusal>,
    ) -> Result<Arc<Listing>, Refusal> {
        let lower = format!("{prefix}{name}");
        let mut listing = open(&lower)?;
        if listing.instances.is_empty() {
            for spelling in view
                .spellings(prefix, name)
                .map_err(to_refusal)?
                .iter()
                .filter(|spelling| **spelling != lower)
            {
                listing = open(spelling)?;
                if !listing.instances.is_empty() {
                    break;
                }
            }
        }
        Ok(listing)
    }

    pub(super) fn get(&self, view: &View, service: &str) -> Result<Arc<Listing>, Refusal> {
        let kept = || lock(&self.0);
        if let Some((until, listing)) = kept().get(service)
            && Instant::now() < *until
        {
            return Ok(Arc::clone(listing));
        }
        let mut request = ResolveRequest { service: service.into(), ..Default::default() };
        let mut instances = Vec::new();
        let mut bytes = 0;
        for _ in 0..PAGES_MAX {
            let page = view.resolve(&request).map_err(to_refusal)?;
            bytes += page.encoded_len();
            for Instance { address, zone, weight, health, .. } in page.instances {
                instances.push(Instance { address, zone, weight, health, ..Instance::default() });
            }
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() || instances.len() >= INSTANCES_MAX {
                break;
            }
        }
        let listing = Arc::new(Listing { instances, is_complete: request.page_token.is_empty() });
        if bytes > LARGE_BYTES {
            let now = Instant::now();
            let mut kept = kept();
            kept.retain(|_, (until, _)| now < *until);
            if kept.values().map(|(_, other)| other.instances.len()).sum::<usize>() < INSTANCES_MAX
            {
                kept.insert(request.service, (now + CACHE_TTL, Arc::clone(&listing)));
            }
        }
        Ok(listing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::{command::v1::command::Op, discovery::v1::RegisterRequest};
    use quorate_state_machine::testing::Harness;

    #[tokio::test(start_paused = true)]
    async fn a_large_service_is_listed_from_all_pages_once_a_second() {
        let mut h = Harness::new();
        let listings = Listings::default();
        let mut register = |count| {
            for _ in 0..count {
                h.apply(Op::Register(RegisterRequest {
                    service: "web".into(),
                    address: "127.0.0.1:80".into(),
                    metadata: [("k".into(), "v".repeat(16_000))].into(),
                    ..Default::default()
                }));
            }
            listings.get(&h.view(), "web").unwrap().instances.len()
        };
        assert_eq!([register(1), register(249), register(1)], [1, 250, 250]);
        tokio::time::advance(CACHE_TTL).await;
        assert_eq!(register(0), 251);
    }
}
