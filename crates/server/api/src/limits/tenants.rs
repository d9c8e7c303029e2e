//! Determines the tenant of a user or of a name, whose share of the node's limits it uses.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_net::Tenant;
use quorate_proto::command::v1::Refusal;
use quorate_replica::{Handle, to_refusal};
use quorate_state_machine::{Assignment, Rights, View};

/// The bits of the number of namespaces, below those of its version.
const COUNT_BITS: u32 = 16;

/// The tenants of a cluster, as one node sees them.
#[derive(Debug)]
pub struct Tenants {
    node: Handle,
    /// The number of namespaces, with the version of the permissions at which they were counted.
    counted: AtomicU64,
}

impl Tenants {
    /// The tenants in a node's state.
    #[must_use]
    pub const fn new(node: Handle) -> Self {
        Self { node, counted: AtomicU64::new(0) }
    }

    /// The tenant of a call. Shares apply only while permissions are enforced: otherwise a caller could
    /// leave its share by omitting its credential.
    pub(crate) fn of(&self, rights: &Rights) -> Result<Tenant, Refusal> {
        if rights.is_restricted() { self.of_user(rights) } else { Ok(Tenant::UNLIMITED) }
    }

    /// The tenant of a user in any mode. It reads the state only after a change of permissions.
    pub(crate) fn of_user(&self, rights: &Rights) -> Result<Tenant, Refusal> {
        if !rights.is_known() || rights.is_administrator() {
            return Ok(Tenant::UNLIMITED);
        }
        let count = self.count(rights.head().version)?;
        Ok(match rights.home() {
            Some(home) => Tenant::namespace(home.number, count),
            None => Tenant::without_namespace(count),
        })
    }

    /// The tenant of what the node does for a service or a group. If the state cannot be read, the work
    /// fails by itself.
    #[must_use]
    pub fn of_name(&self, name: &str) -> Tenant {
        self.find(&self.node.view(), name).unwrap_or(Tenant::UNLIMITED)
    }

    /// The tenant of a persistent query: the namespace of its name, or else that of its user.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub async fn of_query(&self, query: &Assignment) -> Result<Tenant, Refusal> {
        self.node.read(None, |view| self.find_for_query(view, query)).await
    }

    fn find_for_query(&self, view: &View, query: &Assignment) -> Result<Tenant, Refusal> {
        let tenant = self.find(view, &query.name)?;
        if tenant.is_namespace() {
            return Ok(tenant);
        }
        let (actor, jwt) = query.caller();
        self.of_user(&view.rights_of_caller(actor, jwt).map_err(to_refusal)?)
    }

    fn find(&self, view: &View, name: &str) -> Result<Tenant, Refusal> {
        let count = self.count(view.auth_version().map_err(to_refusal)?)?;
        if count == 0 {
            return Ok(Tenant::UNLIMITED);
        }
        Ok(match view.namespace_number(name).map_err(to_refusal)? {
            Some(number) => Tenant::namespace(number, count),
            None => Tenant::without_namespace(count),
        })
    }

    /// The number of namespaces at this version of the permissions, or at a later one.
    fn count(&self, version: u64) -> Result<usize, Refusal> {
        let counted = self.counted.load(Relaxed);
        let stamp = version << COUNT_BITS;
        if counted ^ stamp < 1 << COUNT_BITS {
            return Ok((counted ^ stamp) as usize);
        }
        let count = self.node.view().namespace_count().map_err(to_refusal)?;
        self.counted.store(stamp | count as u64, Relaxed);
        Ok(count)
    }
}
