//! Decides whether a grant may be reported: a lock, a session or a registration with a TTL.
//!
//! A node may apply a grant long after the leader did, and the grant may have ended since. So a call
//! that took long reports it only after a confirmation: the leader renews its session, and a current
//! state still has it. `confirm_grant.rs` and the simulator perform the confirmation.

use quorate_proto::{
    command::v1::{Outcome, Reason, Refusal, outcome::Result as Answer},
    refusal,
};
use quorate_state_machine::View;
use quorate_store::StoreError;
use quorate_types::{Duration, SessionId, plant};

/// A faster call needs no confirmation. This is a quarter of the shortest TTL.
const CONFIRMATION_THRESHOLD: Duration = Duration::from_millis(250);

/// A confirmation counts if it took at most this long, and at most half of the TTL.
pub const CONFIRMATION_MAX: Duration = Duration::from_secs(2);

/// What an outcome grants.
#[derive(Clone, Debug)]
pub struct Grant {
    session: SessionId,
    ttl: Duration,
    object: Object,
}

#[derive(Clone, Debug)]
enum Object {
    Session,
    Lock { name: String, fencing_token: u64 },
    Instance { service: String, id: String },
}

impl Grant {
    /// The grant in an outcome, if it needs a confirmation after a call that `took` this long.
    /// `service` is that of a registration.
    #[must_use]
    pub fn to_confirm(outcome: &Outcome, service: &str, took: Duration) -> Option<Self> {
        plant!(LateGrantUnconfirmed => return None);
        if took < CONFIRMATION_THRESHOLD {
            return None;
        }
        let (session, ttl, object) = match outcome.result.as_ref()? {
            Answer::OpenSession(granted) => (granted.session_id, granted.ttl, Object::Session),
            Answer::Acquire(granted) => {
                let lock = Object::Lock {
                    name: granted.name.clone(),
                    fencing_token: granted.fencing_token,
                };
                (granted.session_id, granted.ttl, lock)
            }
            Answer::Register(granted) => {
                let service = service.to_owned();
                let id = granted.instance_id.clone();
                (granted.session_id, granted.ttl, Object::Instance { service, id })
            }
            _ => return None,
        };
        let ttl = Duration::try_from(ttl?).ok()?;
        (session != 0).then_some(Self { session: SessionId::new(session), ttl, object })
    }

    /// The session that owns the grant.
    #[must_use]
    pub const fn session(&self) -> SessionId {
        self.session
    }

    /// Whether a confirmation that `took` this long is recent enough.
    #[must_use]
    pub fn is_confirmed_in(&self, took: Duration) -> bool {
        took <= CONFIRMATION_MAX.min(self.ttl / 2)
    }

    /// Whether the state still contains the grant.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn is_in(&self, view: &View) -> Result<bool, StoreError> {
        Ok(match &self.object {
            Object::Session => view.session(self.session)?.is_some(),
            Object::Lock { name, fencing_token } => {
                view.lock_session(name, *fencing_token)?.is_some()
            }
            Object::Instance { service, id } => view
                .instance(service, id)?
                .is_some_and(|instance| instance.session_id == self.session.value()),
        })
    }

    /// The refusal to return if the grant has ended.
    #[must_use]
    pub fn ended(&self) -> Refusal {
        let ended = |what: String| {
            let message = format!(
                "{what}, but that ended before this node could respond: retry with a new request id"
            );
            refusal(Reason::GrantEnded, message).with("session_id", self.session)
        };
        match &self.object {
            Object::Session => ended(format!("session {} was opened", self.session)),
            Object::Lock { name, fencing_token } => {
                let refused =
                    ended(format!("lock {name:?} was granted with token {fencing_token}"));
                refused.with("lock", name).with("fencing_token", fencing_token)
            }
            Object::Instance { service, id } => {
                let refused = ended(format!("instance {id:?} of {service:?} was registered"));
                refused.with("service", service).with("instance_id", id)
            }
        }
    }
}
