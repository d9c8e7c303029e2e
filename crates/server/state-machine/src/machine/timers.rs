//! Passes each timer that is due to its area.

use crate::{
    core::{
        TimerKind, WriteBuffer,
        rows::write_buffer::{self, timers::Timer},
        settings::PlantedPanic,
        tenant::history,
        timers::WORK_INTERVAL,
    },
    discovery, erasure,
    event::{compact, prefixes, retention},
    group, kafka,
    kv::{self, compaction},
    lock,
    machine::{failure::Work, restore::holds},
    shard, sql, transaction,
};
use quorate_store::StoreError;

/// The maximum number of timers that one entry handles.
const TIMERS_PER_ENTRY_MAX: usize = 64;

/// Handles the timers that are due at the entry's time, oldest first. The work of an entry is
/// bounded: what is left over is due with the next one.
pub(super) fn fire(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    let mut has_run_shard_pass = false;
    for _ in 0..TIMERS_PER_ENTRY_MAX {
        let Some(timer) = buffer.due_timer()? else { break };
        let kind = timer.known_kind()?;
        Work::Timer(kind).begin();
        if holds::set_aside(buffer, &timer, kind)? {
            continue;
        }
        let Timer { deadline, key, .. } = timer;
        let name = || write_buffer::text(&key);
        match kind {
            TimerKind::LockWait => lock::time_out(buffer, &key)?,
            TimerKind::LockDelay => lock::end_delay(buffer, &key)?,
            TimerKind::LockAdmission => {
                buffer.clear_timer(deadline, TimerKind::LockAdmission, &key);
                lock::admit(buffer, &name()?)?;
            }
            TimerKind::EventAge => retention::expire_by_age(buffer, &name()?, deadline)?,
            TimerKind::EventSweep => retention::sweep(buffer, deadline)?,
            TimerKind::PrefixPass => {
                prefixes::continue_pass(buffer, &name()?, deadline)?;
            }
            TimerKind::KeyCompaction => compact::step(buffer, &name()?, deadline)?,
            TimerKind::Erasure => erasure::continue_erasure(buffer, &key, deadline)?,
            TimerKind::Purge => erasure::start_delayed_purge(buffer, &key, deadline)?,
            TimerKind::GroupDelivery => group::on_timer(buffer, &name()?, deadline)?,
            TimerKind::GroupCount => group::count(buffer, &name()?, deadline)?,
            TimerKind::QuerySweep => sql::sweep(buffer, &key, deadline)?,
            TimerKind::ViewSweep => sql::sweep_view(buffer, &key, deadline)?,
            TimerKind::QueryResume => sql::resume_waiting(buffer, &name()?, deadline)?,
            TimerKind::NamespaceHistory => history::compact(buffer, &key, deadline)?,
            TimerKind::KeyRetention => kv::retention::on_timer(buffer, &key, deadline)?,
            TimerKind::DecisionAge => transaction::expire_decisions(buffer, &name()?, deadline)?,
            TimerKind::DecisionHistory => transaction::expire_history(buffer, &key, deadline)?,
            TimerKind::ShardPass if has_run_shard_pass => {
                shard::postpone_pass(buffer, &name()?)?;
            }
            TimerKind::ShardPass => {
                has_run_shard_pass = true;
                shard::run_pass(buffer, &name()?)?;
            }
            TimerKind::ShardDeadline => shard::on_timer(buffer, &name()?)?,
            TimerKind::KafkaProducers => kafka::expire_producers(buffer, &name()?, deadline)?,
            TimerKind::KafkaGroup => {
                kafka::expire_group(buffer, &name()?, deadline)?;
            }
            TimerKind::LostService => {
                buffer.clear_timer(deadline, TimerKind::LostService, &key);
                discovery::forget_loss(buffer, &key)?;
            }
            TimerKind::RestoreWait | TimerKind::RestoreQueues | TimerKind::RestoreRetention => {
                buffer.clear_timer(deadline, kind, &key);
                holds::on_timer(buffer, kind, &name()?)?;
            }
            TimerKind::LeftoverWork => {
                buffer.clear_timer(deadline, TimerKind::LeftoverWork, &[]);
                buffer.counters.work_due_ms = 0;
                buffer.timed = true;
            }
        }
        if let Some(PlantedPanic::Timer(name)) = &buffer.config.planted_panic {
            assert!(name != kind.name(), "{}", PlantedPanic::MESSAGE);
        }
    }
    Ok(())
}

/// Runs after each entry: while there is pending work, a timer ensures that another entry comes.
pub(super) fn schedule_pending_work(buffer: &mut WriteBuffer<'_>) {
    let has_work = buffer.counters.ended_sessions > 0
        || buffer.counters.counting_namespaces > 0
        || !buffer.head.kv.deleting_from.is_zero()
        || compaction::is_behind(buffer)
        || group::is_behind(buffer);
    if has_work && buffer.counters.work_due_ms == 0 {
        let due = buffer.now.after(WORK_INTERVAL);
        buffer.set_timer(due, TimerKind::LeftoverWork, &[]);
        buffer.counters.work_due_ms = due.as_millis();
    }
}
