//! Persistent queries and materialized views: each process runs the owners of its share, while a user appends events, runs
//! statements and kills owners. Entries are small, so that many commits have several parts. Some
//! proposals arrive late, after their owner has repeated them or lost the query.

use core::mem;

use super::clients::ATTEMPT;
use crate::world::{World, WorldEvent, state::Phase};
use crate::{
    invariants::{
        Broken,
        queries::{DEFINITIONS, SALES, Sale, VIEWS, check_catalog, check_output, statuses},
    },
    world::actors::owners::{Analyst, Running},
};
use quorate_persistent_query::{Definitions, EntrySize, Owner, OwnerStep};
use quorate_proto::{
    command::v1::command::Op,
    event::v1::{AppendRequest, Event},
    sql::v1::QueryState,
};
use quorate_replica::calls::CallKind;
use quorate_state_machine::{OFFER_TTL, View};
use quorate_types::{Duration, Instant, NodeId, Rng};

const READABLE: &str = "memory is readable";

/// The longest pause between two turns.
const TURN: Duration = Duration::from_millis(60);

/// The statements that the user runs at any time.
const STATEMENTS: [&str; 16] = [
    "PAUSE QUERY totals",
    "PAUSE QUERY `windows`",
    "RESUME QUERY `windows` WITH ('max-memory' = '64MiB')",
    "RESUME QUERY `windows` WITH ('max-memory' = '96MiB')",
    "CREATE SOURCE spare (k BIGINT) FROM STREAM 'sales'",
    "CREATE SOURCE spare (v BIGINT) FROM STREAM 'sales'",
    "INSERT INTO STREAM 'counted' SELECT DISTINCT 1 AS n FROM spare",
    "DROP QUERY counted",
    "DROP SOURCE spare",
    "DROP SOURCE spare",
    "CREATE OR REPLACE SOURCE spare (k BIGINT, ts TIMESTAMP(3)) FROM STREAM 'sales'",
    "CREATE OR REPLACE SOURCE sales (k BIGINT, v AS 0) FROM STREAM 'sales'",
    "CREATE OR REPLACE VIEW wide AS SELECT * FROM spare",
    "DROP VIEW wide",
    // The name of its second query is always taken.
    "BEGIN STATEMENT SET; INSERT INTO partial SELECT 1; INSERT INTO totals SELECT 1; END",
    "CREATE OR REPLACE VIEW wide AS SELECT *, 1 AS one FROM spare",
];

impl World {
    /// One turn of the user and of all owners. The turns end once the faults have stopped and all
    /// input is processed.
    pub(in crate::world) fn queries_due(&mut self) -> Result<(), Broken> {
        let Some(mut analyst) = self.analyst.take() else { return Ok(()) };
        for node in 0..self.nodes.len() {
            self.run_share(node, &mut analyst);
        }
        let node = analyst.rng.below(self.plan.settings.nodes) as usize;
        if let Some(view) = self.view_of(node) {
            match analyst.rng.below(40) {
                0 if check_output(&view)? && self.phase != Phase::Faults => return Ok(()),
                1..9 => self.run_statement(node, &view, &mut analyst.rng)?,
                9..13 if self.phase == Phase::Faults => self.sell(node, &mut analyst.rng),
                13..17 if self.phase == Phase::Faults => self.kill_owner(&view, &mut analyst),
                _ => {}
            }
        }
        self.after(analyst.rng.between(Duration::ZERO, TURN), WorldEvent::QueriesDue);
        self.analyst = Some(analyst);
        Ok(())
    }

    /// The state of a node that runs and is not paused.
    fn view_of(&self, node: usize) -> Option<View> {
        let me = &self.nodes[node];
        if me.paused_until.is_some() {
            return None;
        }
        let process = me.process.as_deref()?;
        Some(View::new(process.store.readable()))
    }

    fn run_share(&mut self, node: usize, Analyst { rng, last_commits, .. }: &mut Analyst) {
        let Some(view) = self.view_of(node) else { return };
        let process = self.nodes[node].process.as_deref_mut().expect("it has a view");
        let mut owners = mem::take(&mut process.owners);
        let session = owners.session;
        let share = view.query_share(NodeId::new(node as u64 + 1), session).expect(READABLE);
        if let Some(assign) = share.assign
            && !self.waits(node, owners.offer)
        {
            let call = self.propose(node, Op::AssignQueries(assign));
            owners.offer = call.map(|call| (call, self.now.after(2 * ATTEMPT)));
        }
        if share.is_needed && owners.renewal_due.is_none_or(|due| due <= self.now) {
            owners.renewal_due = Some(self.now.after(OFFER_TTL / 6));
            self.ask(node, |_| CallKind::Renew { session });
        }
        let is_slow = self.plan.settings.sync_us.0 > 100_000;
        let size = if is_slow { EntrySize::default() } else { EntrySize { bytes: 300, events: 4 } };
        let mut before = mem::take(&mut owners.running);
        for query in share.queries {
            let key = (query.id, query.epoch);
            let mut running = before.remove(&key).unwrap_or_else(|| {
                self.counts.count("owners of queries");
                Running { owner: Owner::new(query, size).compressing(lz4_of_literals), waits: None }
            });
            if !self.waits(node, running.waits) {
                let now = self.nodes[node].clock.monotonic(self.now);
                let op = next_proposal(&mut running.owner, now, &view, rng);
                // The former owner's commit arrives at the worst time.
                if let Some(Op::CommitQuery(new)) = &op
                    && let Some(old) = last_commits.insert(new.query_id, new.clone())
                    && old.epoch < new.epoch
                {
                    self.propose(node, Op::CommitQuery(old));
                }
                running.waits = op.map(|op| self.propose_soon(node, op, rng));
            }
            owners.running.insert(key, running);
        }
        self.nodes[node].process.as_deref_mut().expect("it has a view").owners = owners;
    }

    /// Whether a process still waits for the outcome of a call.
    fn waits(&self, node: usize, call: Option<(u64, Instant)>) -> bool {
        let waiting = self.nodes[node].process.as_deref().zip(call);
        waiting.is_some_and(|(of, (call, until))| !of.answered.contains(&call) && self.now < until)
    }

    /// Proposes a command now or later. Returns its call, and how long to wait for it.
    fn propose_soon(&mut self, node: usize, op: Op, rng: &mut Rng) -> (u64, Instant) {
        let mut time = || rng.between(Duration::ZERO, Duration::from_millis(600));
        let until = self.now.after(time());
        let delay = time();
        if self.phase == Phase::Faults && rng.below(8) == 0 {
            self.after(delay, WorldEvent::Proposes { node, op: Box::new(op) });
            return (0, until);
        }
        (self.propose(node, op).unwrap_or(0), until)
    }

    fn sell(&mut self, node: usize, rng: &mut Rng) {
        let now = self.now.as_nanos() / 1_000_000;
        let events = (0..=rng.below(3)).rev().map(|left| {
            let v = (rng.below(60) > 0).then(|| 1 + rng.below(1_000));
            let sale = Sale { k: rng.below(12), v, ts: now + rng.below(3_000), more: left > 0 };
            let data = serde_json::to_vec(&sale).ok().map(Into::into);
            Event { r#type: "Sold".to_owned(), data, ..Event::default() }
        });
        let stream = SALES.to_owned();
        let events = events.collect();
        self.propose(node, Op::Append(AppendRequest { stream, events, ..Default::default() }));
    }

    /// Creates what is missing, resumes what is paused as its reason advises, or runs any statement.
    fn run_statement(&mut self, node: usize, view: &View, rng: &mut Rng) -> Result<(), Broken> {
        let definitions = Definitions::read(view).expect(READABLE);
        check_catalog(&definitions)?;
        let missing =
            DEFINITIONS.iter().chain(&VIEWS).find(|(name, _)| definitions.get(name).is_none());
        let paused = statuses(view).into_iter().find(|query| query.state() == QueryState::Paused);
        let sql = match (missing, paused) {
            (Some((_, sql)), _) => (*sql).to_owned(),
            (_, Some(query)) => match query.reason.split_once(", run ") {
                Some((_, advice)) => advice.to_owned(),
                None => format!("RESUME QUERY `{}`", query.name),
            },
            _ if self.phase != Phase::Faults => return Ok(()),
            _ if rng.below(16) == 0 => match rng.below(3) {
                0 => "PAUSE MATERIALIZED VIEW sums".to_owned(),
                n => format!("{} AND k < {n}00", VIEWS[1].1),
            },
            _ => STATEMENTS[rng.below(STATEMENTS.len() as u64) as usize].to_owned(),
        };
        let checked = definitions.statement(&sql);
        match checked.and_then(|statement| definitions.change(&sql, &statement, "")) {
            Ok(op) => drop(self.propose_soon(node, op.expect("it changes something"), rng)),
            Err(refusal) => {
                assert!(sql.contains("FROM spare"), "a statement is valid: {refusal:?}")
            }
        }
        Ok(())
    }

    /// Kills the owner of a query that has made progress since the last kill.
    fn kill_owner(&mut self, view: &View, analyst: &mut Analyst) {
        let Some(query) = statuses(view).pop().filter(|query| query.node_id > 0) else { return };
        let events = query.progress.unwrap_or_default().events;
        let node = query.node_id as usize - 1;
        let owns =
            self.nodes[node].process.as_ref().is_some_and(|of| !of.owners.running.is_empty());
        if analyst.kills_left > 0 && events > analyst.events_at_kill + 10 && owns {
            analyst.kills_left -= 1;
            analyst.events_at_kill = events;
            let ran = self.crash(node);
            self.start_again(node, analyst.rng.below(6_000), ran, "is killed as a query's owner");
            self.counts.count("owners of queries killed");
        }
    }
}

/// A block of LZ4 without matches, after its length. The library finds other matches on a 32-bit machine,
/// so an entry would have another size in a browser (decision 82).
fn lz4_of_literals(input: &[u8]) -> Vec<u8> {
    let mut block = (input.len() as u32).to_le_bytes().to_vec();
    // The first half of the token counts up to 15 literals, and each further byte up to 255.
    block.push((input.len().min(15) as u8) << 4);
    if let Some(rest) = input.len().checked_sub(15) {
        block.extend(core::iter::repeat_n(255, rest / 255));
        block.push((rest % 255) as u8);
    }
    block.extend(input);
    block
}

/// Runs an owner until it proposes something or has no more input.
fn next_proposal(owner: &mut Owner, now: Instant, view: &View, rng: &mut Rng) -> Option<Op> {
    let mut caught_up = false;
    loop {
        match owner.step(now, view).expect(READABLE) {
            OwnerStep::Continue => {}
            OwnerStep::Propose(op) => return Some(op),
            OwnerStep::Read { after, .. } if !caught_up => {
                let bytes = 1 + rng.below(1_000) as usize;
                let batch = owner.events().read(view, after, bytes).expect(READABLE);
                let batch = owner.views().read(view, after, batch, bytes).expect(READABLE);
                caught_up = !batch.more;
                owner.deliver(batch);
            }
            OwnerStep::Read { .. } | OwnerStep::Stop => return None,
        }
    }
}
