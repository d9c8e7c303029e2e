//! A state machine with the owner of one materialized view.

use std::iter;

use crate::run::{Checked, Table, fold};
use quorate_persistent_query::{Batch, Definitions, EntrySize, Owner, OwnerStep};
use quorate_proto::{
    command::v1::{AssignQueries, command::Op, outcome::Result as Answer},
    event::v1::{AppendRequest, Event},
};
use quorate_sql::{Engine, Limits};
use quorate_state_machine::{Machine, MachineConfig, restore, testing::Harness};
use quorate_types::{Duration, Instant, NodeId, SessionId};

/// So small that many commits have several entries, between which the owner can be killed.
const ENTRY: EntrySize = EntrySize { bytes: 4_096, events: 8 };

pub(crate) struct Node {
    harness: Harness,
    owner: Option<Owner>,
}

impl Node {
    pub(crate) fn new() -> Self {
        Self { harness: Harness::new(), owner: None }
    }

    fn apply(&mut self, op: Op) -> Checked<Option<Answer>> {
        match self.harness.outcome(op).result {
            Some(Answer::Refusal(refusal)) => Err(refusal.message.into()),
            answer => Ok(answer),
        }
    }

    pub(crate) fn sql(&mut self, sql: &str) -> Checked<()> {
        let definitions = Definitions::read(&self.harness.view())?;
        let op = definitions.statement(sql).and_then(|new| definitions.change(sql, &new, ""));
        self.apply(op.map_err(|refusal| refusal.message)?.ok_or("no change")?).map(drop)
    }

    pub(crate) fn append(&mut self, stream: &str, time_ms: i64, data: &str) {
        self.harness.now_ms = time_ms.cast_unsigned();
        let data = Some(data.to_owned().into());
        let (stream, events) =
            (stream.into(), vec![Event { r#type: "E".into(), data, ..Event::default() }]);
        self.harness.apply(Op::Append(AppendRequest { stream, events, ..Default::default() }));
    }

    pub(crate) fn kill_owner(&mut self) {
        self.owner = None;
    }

    /// Continues as a new cluster, from a backup of this moment.
    pub(crate) fn restore(&mut self) -> Checked<()> {
        restore(self.harness.store.as_ref(), "backup")?;
        self.harness.machine = Machine::open(self.harness.store.clone(), MachineConfig::default())?;
        self.kill_owner();
        Ok(())
    }

    fn new_owner(&mut self) -> Checked<Owner> {
        let offer = AssignQueries { node_id: 1, session_id: 0, leaves: false };
        let Some(Answer::OpenSession(opened)) = self.apply(Op::AssignQueries(offer))? else {
            return Err("the offer has no session".into());
        };
        let view = self.harness.view();
        let mut share = view.query_share(NodeId::new(1), SessionId::new(opened.session_id))?;
        match share.queries.pop() {
            Some(query) => Ok(Owner::new(query, ENTRY)),
            None => Err(format!("paused: {:?}", view.paused_queries()?).into()),
        }
    }

    /// Applies the owner's next command. Returns whether it had one.
    pub(crate) fn step(&mut self) -> Checked<bool> {
        let mut owner = self.owner.take().map_or_else(|| self.new_owner(), Ok)?;
        let (view, now_ms, mut has_read) = (self.harness.view(), self.harness.now_ms, false);
        // A view commits what log time has changed only after an interval, which this clock has passed.
        let now = Instant::ZERO.after(Duration::from_secs(60 * self.harness.index().value()));
        let op = loop {
            match owner.step(now, &view)? {
                OwnerStep::Continue => {}
                OwnerStep::Propose(op) => break Some(op),
                OwnerStep::Read { after, .. } if !has_read => {
                    let page = view.merged_page(&["a", "b"], &[], after, usize::MAX)?;
                    let (mut events, selections) =
                        (page.ok_or("no page")?.events, owner.selections());
                    events.retain(|event| selections.iter().any(|of| of.stream == event.stream));
                    let batch = Batch {
                        events: events.into(),
                        position: view.head()?.position.value(),
                        log_time: Some(now_ms.cast_signed()),
                        caught_up: true,
                        ..Batch::default()
                    };
                    let batch = owner.views().read(&view, after, batch, usize::MAX)?;
                    owner.deliver(batch);
                    has_read = true;
                }
                OwnerStep::Read { .. } => break None,
                OwnerStep::Stop => return Ok(true),
            }
        };
        self.owner = Some(owner);
        Ok(op.map(|op| self.apply(op)).transpose()?.is_some())
    }

    /// The rows of a view that is at this position, as a SELECT reads them.
    pub(crate) fn rows(&self, name: &str, position: u64) -> Checked<Table> {
        let view = self.harness.view();
        let query = Definitions::read(&view)?.catalog().query(&format!("SELECT * FROM {name}"))?;
        let id = query.views()[0].id;
        let state = view.view_state(id)?.ok_or("no view")?;
        if (state.position, state.is_ready) != (position, true) {
            return Err(format!("expected the position {position}: {state:?}").into());
        }
        let mut engine = Engine::new(&query, Limits::default());
        for (_, json) in view.view_rows(id, &[], None, usize::MAX, usize::MAX)?.rows {
            engine.push_view(id, position, b"", &json)?;
        }
        engine.finish()?;
        fold(&query, &Vec::from_iter(iter::from_fn(|| engine.pop())))
    }
}
