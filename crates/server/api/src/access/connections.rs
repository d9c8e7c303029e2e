//! Decides when a connection leaves the budget of unauthenticated callers, and whether that budget
//! applies.
//!
//! A connection leaves it with its first valid credential, in every mode, so that it stays open when
//! permissions are enforced later. It never returns. From then on it counts against its tenant's share.

use tokio::time::{Duration, sleep};

use crate::{auth::principal::Principal, node::Api, operation::Operation};
use quorate_net::{Caller, Full};
use quorate_proto::{auth::v1::Mode, command::v1::Refusal};
use quorate_state_machine::Rights;

/// The delay before a state is read again that could not be read.
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl Api {
    /// Authenticates a connection if this node's state knows the credential. It neither waits nor
    /// reports a denial, and costs nothing once it has succeeded.
    pub fn recognize(&self, principal: &Principal, connection: &Caller) {
        if connection.is_authenticated() || *principal == Principal::Anonymous {
            return;
        }
        if let Ok(rights) = self.auth.rights(&self.node.view(), principal, None) {
            // If the tenant has too many connections, `note_rights` refuses the call.
            let _ = self.classify(connection, principal, &rights);
        }
    }

    /// Classifies a connection by the rights of one of its calls. Fails if the node or its tenant has too many.
    pub(crate) fn note_rights(
        &self,
        connection: &Caller,
        principal: &Principal,
        rights: &Rights,
        operation: &Operation,
    ) -> Result<(), Refusal> {
        let classified = self.classify(connection, principal, rights);
        classified
            .or_else(|full| self.admission().budgets.refuse_surplus(full, operation, connection))
    }

    /// Moves a connection with a valid credential to its tenant's share.
    fn classify(
        &self,
        connection: &Caller,
        principal: &Principal,
        rights: &Rights,
    ) -> Result<(), Full> {
        if connection.is_authenticated()
            || !rights.is_known()
            || rights.expires().is_some_and(|expires| expires <= self.auth.now(rights))
        {
            return Ok(());
        }
        // The node acts as a user here, and the client itself has shown no credential.
        if matches!(principal, Principal::User(_)) {
            connection.admit_as_guest();
            return Ok(());
        }
        // If the state cannot be read, the call fails, and the next one tries again.
        let Ok(tenant) = self.tenants.of_user(rights) else { return Ok(()) };
        self.admission().connection_memory().authenticate(connection, tenant)
    }

    /// Applies the budget while clients need a credential: at once, and as long as the future runs.
    pub fn follow_mode(&self) -> impl Future<Output = ()> + Send + use<> {
        let node = self.node.clone();
        let admission = self.admission().clone();
        let mut changes = node.feed().watch_permissions();
        let requires_auth = self.requires_auth;
        // Returns false if the state cannot be read.
        let apply = move || {
            let Ok(head) = node.view().auth_head() else { return false };
            let awaits_administrator = requires_auth && head.version == 0;
            admission
                .connection_memory()
                .set_enforced(awaits_administrator || head.mode == Mode::Enforce);
            true
        };
        apply();
        async move {
            loop {
                if !apply() {
                    sleep(RETRY_DELAY).await;
                } else if changes.changed().await.is_err() {
                    return;
                }
            }
        }
    }
}
