//! Lets streams and waiting calls end when their node cannot serve.
//!
//! The replica decides that (`replica/outage.rs`), and the driver publishes it here together with
//! the refusal.

use tokio::{
    sync::watch,
    time::{Duration, Instant, timeout_at},
};

use crate::replica::Outage;
use quorate_proto::command::v1::Refusal;

/// The current outage and its refusal.
pub(crate) type OutageNotice = Option<(Outage, Refusal)>;

/// What a call that stays open needs from its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// Nothing: the call ends by itself.
    Nothing,
    /// A leader.
    Leader,
    /// A leader, and a state that follows the log.
    CurrentState,
}

impl Needs {
    fn refusal(self, notice: &OutageNotice) -> Option<Refusal> {
        match (self, notice.as_ref()?) {
            // A leader that cannot commit may still renew sessions.
            (Self::Nothing, _) | (Self::Leader, (Outage::CannotCommit, _)) => None,
            (Self::Leader, (outage, _)) if outage.is_of_state() => None,
            (_, (_, refusal)) => Some(refusal.clone()),
        }
    }
}

/// The outages of a node. The default has none. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Outages(pub(crate) Option<watch::Receiver<OutageNotice>>);

impl Outages {
    /// The refusal for a call with these needs, if the node cannot serve it now.
    #[must_use]
    pub fn current(&self, needs: Needs) -> Option<Refusal> {
        if needs == Needs::Nothing {
            return None;
        }
        let notices = self.0.as_ref()?;
        needs.refusal(&notices.borrow())
    }

    /// Waits until the node cannot serve a call with these needs, and returns the refusal.
    pub async fn wait(self, needs: Needs) -> Refusal {
        if let Some(mut notices) = self.0
            && needs != Needs::Nothing
        {
            loop {
                if let Some(refusal) = needs.refusal(&notices.borrow_and_update()) {
                    return refusal;
                }
                if notices.changed().await.is_err() {
                    break;
                }
            }
        }
        core::future::pending().await
    }

    /// Like [`Outages::wait`] for a current state, but an outage for lack of a leader counts only
    /// once it has lasted for `leaderless`.
    pub async fn wait_tolerating(self, leaderless: Duration) -> Refusal {
        let Some(mut notices) = self.0 else { return core::future::pending().await };
        let mut until = None;
        loop {
            let notice = notices.borrow_and_update().clone();
            if let Some((outage, refusal)) = notice {
                let now = Instant::now();
                if outage != Outage::NoLeader || *until.get_or_insert(now + leaderless) <= now {
                    return refusal;
                }
            } else {
                until = None;
            }
            let changed = match until {
                Some(until) => timeout_at(until, notices.changed()).await.unwrap_or(Ok(())),
                None => notices.changed().await,
            };
            if changed.is_err() {
                return core::future::pending().await;
            }
        }
    }

    /// Runs `work` until the node cannot serve a call with these needs. A result that is ready wins.
    ///
    /// # Errors
    /// The refusal of the outage; `work` is dropped then.
    pub async fn guard<F: Future>(self, needs: Needs, work: F) -> Result<F::Output, Refusal> {
        tokio::select! {
            biased;
            done = work => Ok(done),
            refusal = self.wait(needs) => Err(refusal),
        }
    }
}
