//! How a fault catches calls in the relays.
//!
//! A fault sets a trap with a rule. The relay hands it each call that matches, and waits until the fault lets the call go.
//! Faults run one after the other, so there is at most one trap.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

use crate::{
    call::{Actor, Call, CallId},
    history::History,
};
use quorate_types::lock;

/// How long a fault waits for a call that matches its rule.
pub(crate) const AIM_LIMIT: Duration = Duration::from_secs(5);

/// The most calls that wait for the fault to look at them. Further ones pass.
const CAUGHT_MAX: usize = 1_024;

/// Where a call is in a relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Point {
    /// Before it is sent to the node.
    Request,
    /// After a successful response, which the copy has not yet got.
    Answer,
}

type Matches = fn(&Call, &History) -> bool;

struct Rule {
    point: Point,
    matches: Matches,
    caught: mpsc::Sender<Caught>,
}

/// The place for the trap, which all relays share.
#[derive(Default)]
pub(crate) struct Traps(Arc<Mutex<Option<Rule>>>);

/// A trap. Dropping it removes it.
pub(crate) struct Trap {
    place: Arc<Mutex<Option<Rule>>>,
    caught: mpsc::Receiver<Caught>,
}

/// A call that waits in a relay. Dropping this lets it continue.
pub(crate) struct Caught {
    pub(crate) call: CallId,
    pub(crate) copy: u64,
    discard: oneshot::Sender<()>,
}

impl Traps {
    pub(crate) fn set(&self, point: Point, matches: Matches) -> Trap {
        let (sender, caught) = mpsc::channel(CAUGHT_MAX);
        *lock(&self.0) = Some(Rule { point, matches, caught: sender });
        Trap { place: Arc::clone(&self.0), caught }
    }

    /// Offers a call to the trap. The future ends when the call may continue, and is `false` if it must not.
    pub(crate) fn offer(
        &self,
        point: Point,
        call: &Call,
        history: &History,
    ) -> impl Future<Output = bool> + use<> {
        let (discard, discarded) = oneshot::channel();
        if let (Some(rule), Actor::Copy(copy)) = (&*lock(&self.0), call.actor)
            && rule.point == point
            && (rule.matches)(call, history)
        {
            drop(rule.caught.try_send(Caught { call: call.id, copy, discard }));
        }
        async move { discarded.await.is_err() }
    }
}

impl Trap {
    /// Lets `skip` calls pass, and catches the next; `None` if too few come.
    pub(crate) async fn catch(&mut self, skip: u64) -> Option<Caught> {
        for _ in 0..skip {
            timeout(AIM_LIMIT, self.caught.recv()).await.ok()?;
        }
        timeout(AIM_LIMIT, self.caught.recv()).await.ok()?
    }

    /// A further call, if one is waiting.
    pub(crate) fn waiting(&mut self) -> Option<Caught> {
        self.caught.try_recv().ok()
    }
}

impl Drop for Trap {
    fn drop(&mut self) {
        *lock(&self.place) = None;
    }
}

impl Caught {
    /// Ends the call here.
    pub(crate) fn discard(self) {
        let _gone = self.discard.send(());
    }
}
