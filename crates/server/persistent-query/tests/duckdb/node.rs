//! A state machine with the owners of its materialized views.

use std::iter;

use crate::expressions::Dice;
use crate::run::{Checked, Table, fold};
use quorate_persistent_query::{Batch, Definitions, EntrySize, Owner, OwnerStep};
use quorate_proto::{
    command::v1::{AssignQueries, command::Op, outcome::Result as Answer},
    event::v1::{AppendRequest, Event},
    sql::v1::Omissions,
};
use quorate_sql::{Engine, Limits};
use quorate_state_machine::{Machine, MachineConfig, restore, testing::Harness};
use quorate_types::{Duration, Instant, NodeId, SessionId};

/// So small that many commits have several entries, between which the owner can be killed.
const ENTRY: EntrySize = EntrySize { bytes: 4_096, events: 8 };

pub(crate) struct Node {
    harness: Harness,
    owners: Vec<Owner>,
    turns: u64,
}

pub(crate) fn event(stream: &str, data: &str) -> Event {
    let data = Some(data.to_owned().into());
    Event { stream: stream.into(), r#type: "E".into(), data, ..Event::default() }
}

impl Node {
    pub(crate) fn new() -> Self {
        Self { harness: Harness::new(), owners: Vec::new(), turns: 0 }
    }

    pub(crate) fn apply(&mut self, op: Op) -> Checked<Option<Answer>> {
        match self.harness.outcome(op).result {
            Some(Answer::Refusal(refusal)) => Err(refusal.message.into()),
            answer => Ok(answer),
        }
    }

    pub(crate) fn sql(&mut self, sql: &str) -> Checked<()> {
        self.owners.clear();
        let definitions = Definitions::read(&self.harness.view())?;
        let op = definitions.statement(sql).and_then(|new| definitions.change(sql, &new, ""));
        self.apply(op.map_err(|refusal| refusal.message)?.ok_or("no change")?).map(drop)
    }

    /// Appends events as one atomic write.
    pub(crate) fn append(&mut self, time_ms: i64, events: Vec<Event>) {
        self.harness.now_ms = time_ms.cast_unsigned();
        let stream = events[0].stream.clone();
        self.apply(Op::Append(AppendRequest { stream, events, ..Default::default() }))
            .expect("it is valid");
    }

    /// Lets one owner work, or kills all, or restores the state.
    pub(crate) fn step_or_fail(&mut self, dice: &Dice) -> Checked<()> {
        self.turns += 1;
        if self.turns > 50_000 {
            return Err("the views do not catch up".into());
        }
        // Faults become rare, so that even a commit of many entries completes.
        match dice.between(0, 20 + self.turns.cast_signed() / 4) {
            0..=2 => self.owners.clear(),
            3 => self.restore()?,
            _ => self.step(dice)?,
        }
        Ok(())
    }

    /// Continues as a new cluster, from a backup of this moment.
    fn restore(&mut self) -> Checked<()> {
        restore(self.harness.store.as_ref(), "backup")?;
        self.harness.machine = Machine::open(self.harness.store.clone(), MachineConfig::default())?;
        self.owners.clear();
        Ok(())
    }

    fn new_owners(&mut self) -> Checked<Vec<Owner>> {
        let offer = AssignQueries { node_id: 1, session_id: 0, ..Default::default() };
        let Some(Answer::OpenSession(opened)) = self.apply(Op::AssignQueries(offer))? else {
            return Err("the offer has no session".into());
        };
        let view = self.harness.view();
        if let Some(paused) = view.paused_queries()?.first() {
            return Err(format!("paused: {paused:?}").into());
        }
        let share = view.query_share(NodeId::new(1), SessionId::new(opened.session_id))?;
        Ok(share.queries.into_iter().map(|query| Owner::new(query, ENTRY)).collect())
    }

    /// Gives an owner at most one batch, and applies its next command.
    fn step(&mut self, dice: &Dice) -> Checked<()> {
        if self.owners.is_empty() {
            self.owners = self.new_owners()?;
        }
        let number = dice.between(0, self.owners.len() as i64 - 1) as usize;
        let owner = &mut self.owners[number];
        owner.set_cache_bytes(dice.pick(&[0, 2_000, 1 << 20]));
        let (view, now_ms, mut has_read) = (self.harness.view(), self.harness.now_ms, false);
        // A view commits what log time has changed only after an interval, which this clock has passed.
        let now = Instant::ZERO.after(Duration::from_secs(60 * self.turns));
        let op = loop {
            match owner.step(now, &view)? {
                OwnerStep::Continue => {}
                OwnerStep::Propose(op) => break Some(op),
                OwnerStep::Read { after, .. } if !has_read => {
                    let bytes = dice.pick(&[100, 1_000, 100_000]);
                    let batch = owner.events().read(&view, after, bytes)?;
                    let batch = Batch {
                        log_time: batch.caught_up.then_some(now_ms.cast_signed()),
                        ..batch
                    };
                    let batch = owner.views().read(&view, after, batch, bytes)?;
                    owner.deliver(batch);
                    has_read = true;
                }
                OwnerStep::Read { .. } => break None,
                OwnerStep::Stop => {
                    self.owners.clear();
                    break None;
                }
            }
        };
        op.map_or(Ok(()), |op| self.apply(op).map(drop))
    }

    pub(crate) fn omissions(&self, name: &str, position: u64) -> Checked<Omissions> {
        let view = self.harness.view();
        Ok(view.omissions(view.definition(name)?.ok_or("no view")?.id, position)?)
    }

    /// The position and the rows of a view, as a SELECT reads them, unless they are the `last` ones.
    pub(crate) fn news(
        &self,
        name: &str,
        last: &mut Option<(u64, Table)>,
    ) -> Checked<Option<(u64, Table)>> {
        let view = self.harness.view();
        let query = Definitions::read(&view)?.catalog().query(&format!("SELECT * FROM {name}"))?;
        let id = query.views()[0].id;
        let state = view.view_state(id)?.ok_or("no view")?;
        if !state.is_ready {
            return Ok(None);
        }
        let position = state.position;
        let mut engine = Engine::new(&query, Limits::default());
        for (_, json) in view.view_rows(id, &[], None, usize::MAX, usize::MAX)?.rows {
            engine.push_view(id, position, b"", &json)?;
        }
        engine.finish()?;
        let read = Some((position, fold(&query, &Vec::from_iter(iter::from_fn(|| engine.pop())))?));
        if read == *last {
            return Ok(None);
        }
        last.clone_from(&read);
        Ok(read)
    }
}
