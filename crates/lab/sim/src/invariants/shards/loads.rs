//! Checks failed loads of shards: the back-off before a shard moves on, and the exclusion of members
//! (S9 and S10 in `docs/internals/rules.md`). Each change is checked before the model applies it.

use super::{rules::Model, table::describe_shard};
use crate::invariants::Broken;
use quorate_proto::shard::v1::{
    Member, Shard,
    member::State::Active,
    shard::{Load, State as Step},
    shard_event::Change,
};
use quorate_types::Duration;

/// The shortest time for which a shard stays with a member after its load has failed.
const STAY: Duration = Duration::from_secs(1);
/// How often further failures double that.
const STAY_DOUBLINGS_MAX: u32 = 6;

impl Model {
    /// Each shard whose load has failed, with its owner's session and the longest back-off that S9
    /// allows before it moves on.
    pub(crate) fn backoffs(&self) -> impl Iterator<Item = (u32, u64, Duration)> {
        self.table.shards.iter().filter_map(|slot| {
            let shard = &slot.row;
            if shard.load() != Load::Failed {
                return None;
            }
            let failure = shard.failure.as_ref()?;
            let doublings = failure.count.saturating_sub(1).min(STAY_DOUBLINGS_MAX);
            Some((shard.number, shard.session_id, STAY * (1 << doublings)))
        })
    }

    pub(super) fn check_loads(&mut self, change: &Change) -> Result<(), Broken> {
        match change {
            Change::Member(member) => self.check_exclusion(member),
            Change::Shard(shard) => self.check_load(shard),
            _ => Ok(()),
        }
    }

    /// Checks that an exclusion begins only once another member has loaded a shard that this one
    /// could not.
    fn check_exclusion(&mut self, new: &Member) -> Result<(), Broken> {
        let Some(old) = self.table.members.get(&new.instance_id) else { return Ok(()) };
        if old.row.failure.is_some() && new.failure.is_none() {
            self.counts.count("shard members rehabilitated");
        }
        if old.row.excluded_until.is_some() || new.excluded_until.is_none() {
            return Ok(());
        }
        self.counts.count("shard members excluded");
        let is_proof = |shard: &Shard| {
            self.failed.contains_key(&(new.session_id, shard.number))
                && ![0, new.session_id].contains(&shard.session_id)
                && matches!(shard.load(), Load::Loaded | Load::Unspecified)
        };
        let has_proof = self.table.shards.iter().any(|slot| is_proof(&slot.row));
        self.require(has_proof, "shard-exclusion", || {
            format!("{} is excluded, but no other member has loaded its shards", new.instance_id)
        })
    }

    /// Checks that a failed shard waits before it moves on, and that no excluded member is chosen
    /// while another one is active.
    fn check_load(&mut self, new: &Shard) -> Result<(), Broken> {
        let table = &self.table;
        let grant = (new.session_id, new.number);
        let old = &table.shards[new.number as usize].row;
        match (old.load(), new.load()) {
            (Load::Failed, Load::Loaded) => self.counts.count("shard loads that succeeded later"),
            (Load::Loading | Load::Unspecified, Load::Failed) => {
                self.failed.insert(grant, table.now);
                let is_late = new.failure.as_ref().is_some_and(|all| all.error != "simulated");
                self.counts.count(if is_late {
                    "shard loads timed out"
                } else {
                    "shard loads failed"
                });
            }
            _ => {}
        }
        let chosen = match (old.state(), new.state()) {
            (Step::Owned, Step::Releasing) => {
                self.counts.count("shards moved on");
                let has_waited =
                    self.failed.get(&grant).is_some_and(|at| at.after(STAY) <= table.now);
                self.require(has_waited, "shard-load-backoff", || {
                    format!("shard {} moves on without a back-off", describe_shard(new))
                })?;
                &new.next
            }
            (Step::Owned, Step::Preparing) => &new.next,
            (Step::Unowned, Step::Owned) => &new.owner,
            _ => return Ok(()),
        };
        let is_open = |id: &String| table.state(id) == Active && !table.is_excluded(id);
        let is_avoidable = table.is_excluded(chosen) && table.members.keys().any(is_open);
        self.require(!is_avoidable || table.state(chosen) != Active, "shard-exclusion", || {
            format!("shard {} goes to the excluded member {chosen}", describe_shard(new))
        })
    }
}
