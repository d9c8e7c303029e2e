//! Request ids of simulated clients: `UUIDv7`s with the cluster's time, as if the clients had
//! corrected their clocks. The tests of the state machine cover wrong clocks.

use uuid::Uuid;

use crate::world::{World, actors::clients::Attempt, state::Phase};
use quorate_types::{Duration, LogTime};

/// The version and variant bits of a `UUIDv7`.
const V7: u128 = 7 << 76 | 2 << 62;
/// The fields `rand_a` and `rand_b` (RFC 9562, section 5.7). The time is in the top 48 bits.
const RANDOM_BITS: u128 = 0xfff << 64 | u128::MAX >> 66;

/// One in this many responses is lost if few requests are remembered.
const ANSWERS_PER_LOSS: u64 = 8;

impl World {
    /// Generates the id of a new request: later than all earlier ids.
    pub(in crate::world) fn draw_request_id(&mut self, client: usize) -> String {
        let processes = self.nodes.iter().filter_map(|node| node.process.as_deref());
        let applied = processes.map(|process| process.machine.head().time).max();
        let next = self.clients.drawn_at.after(Duration::from_millis(1));
        let time = applied.unwrap_or(LogTime::ZERO).max(next);
        self.clients.drawn_at = time;
        let rng = &mut self.clients.clients[client].rng;
        let random = u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64());
        Uuid::from_u128(u128::from(time.as_millis()) << 80 | V7 | random & RANDOM_BITS).to_string()
    }

    /// Whether the response to an attempt is lost, so that the client retries, often late: after
    /// the grant has ended, and after many other requests.
    pub(in crate::world) fn loses_answer(&mut self, at: Attempt) -> bool {
        if self.plan.settings.remembered_requests == 0 || self.phase != Phase::Faults {
            return false;
        }
        let actor = &mut self.clients.clients[at.client];
        let Some(open) = &mut actor.open else { return false };
        if (open.id, open.attempt) != (at.call, at.attempt) || actor.rng.below(ANSWERS_PER_LOSS) > 0
        {
            return false;
        }
        open.doubtful = true;
        self.counts.count("answer lost");
        self.elsewhere(at.client);
        true
    }

    /// Repeats a request with a new id if the cluster may have forgotten it and no attempt can
    /// have taken effect, as the client library does.
    pub(in crate::world) fn draw_again(&mut self, client: usize) {
        let request_id = self.draw_request_id(client);
        let open = self.clients.clients[client].open.as_mut().expect("it was refused just now");
        open.request_id = request_id;
        self.counts.count("request drawn again");
        self.elsewhere(client);
    }
}
