//! Runs the owners of materialized views, and of queries that read them, against a state machine.

mod steps;

use std::collections::BTreeMap;

use super::*;
use quorate_proto::{
    command::v1::{
        AssignQueries, CommitQuery, Refusal, SetTimeOffset, ViewCursor, command::Op, outcome,
    },
    event::v1::{AppendRequest, Event},
    sql::v1::{ListQueriesRequest, QueryStatus},
};
use quorate_sql::SEMANTICS;
use quorate_state_machine::{ViewState, testing::Harness};
use quorate_types::{Duration, Instant, NodeId, Rng, SessionId};

const SOURCE: &str = "CREATE SOURCE t (k BIGINT, v BIGINT) FROM STREAM 'in'";
const SUMS: &str = "CREATE MATERIALIZED VIEW sums AS SELECT k, SUM(v) AS v FROM t GROUP BY k";
const SMALL: EntrySize = EntrySize { bytes: 400, events: 4 };

type Rows = Vec<(u64, u64)>;

/// One node that owns all queries.
struct Node {
    h: Harness,
    session: u64,
    /// By id and epoch.
    owners: BTreeMap<(u64, u64), Owner>,
    size: EntrySize,
    batch_bytes: usize,
    /// The position, `k` and `v` of each event.
    input: Vec<(u64, u64, u64)>,
    commits: Vec<CommitQuery>,
}

/// The first two numbers of a row.
fn pair(json: &[u8]) -> (u64, u64) {
    let mut numbers = json.split(|byte| !byte.is_ascii_digit());
    let mut next = || numbers.find_map(|digits| str::from_utf8(digits).ok()?.parse().ok());
    (next().expect("k"), next().expect("v"))
}

impl Node {
    fn new(statements: &[&str]) -> Self {
        let mut node = Self {
            h: Harness::new(),
            session: 0,
            owners: BTreeMap::new(),
            size: EntrySize::default(),
            batch_bytes: 128 << 10,
            input: Vec::new(),
            commits: Vec::new(),
        };
        node.sql(SOURCE).expect("valid");
        statements.iter().for_each(|sql| drop(node.sql(sql).expect(sql)));
        node
    }

    fn sql(&mut self, sql: &str) -> Result<String, Refusal> {
        let definitions = Definitions::read(&self.h.view()).expect("readable");
        let op = definitions.change(sql, &definitions.statement(sql)?, "")?.expect("a change");
        match self.h.outcome(op.clone()).result {
            Some(outcome::Result::CatalogChanged(done)) => Ok(message(&op, done, &self.h.view())),
            Some(outcome::Result::Refusal(refusal)) => Err(refusal),
            other => panic!("{other:?}"),
        }
    }

    fn append_to(&mut self, stream: &str, k: u64, v: u64) -> u64 {
        let data = Some(format!(r#"{{"k":{k},"v":{v}}}"#).into());
        let events = vec![Event { r#type: "E".into(), data, ..Event::default() }];
        let stream = stream.into();
        self.h.apply(Op::Append(AppendRequest { stream, events, ..Default::default() }));
        self.h.view().head().expect("readable").position.value()
    }

    fn append(&mut self, k: u64, v: u64) -> u64 {
        let position = self.append_to("in", k, v);
        self.input.push((position, k, v));
        position
    }

    /// Follows the share. With `session` 0, all queries get new owners.
    fn assign(&mut self) {
        let share = |node: &Self| {
            let share = node.h.view().query_share(NodeId::new(1), SessionId::new(node.session));
            share.expect("readable")
        };
        if share(self).assign.is_some() {
            let offer = AssignQueries { node_id: 1, session_id: 0, ..Default::default() };
            let offer = self.h.outcome(Op::AssignQueries(offer)).result;
            let Some(outcome::Result::OpenSession(opened)) = offer else { panic!("{offer:?}") };
            self.session = opened.session_id;
        }
        let mut before = core::mem::take(&mut self.owners);
        for query in share(self).queries {
            let key = (query.id, query.epoch);
            self.owners.insert(key, before.remove(&key).unwrap_or(Owner::new(query, self.size)));
        }
    }

    /// Gives an owner at most one batch, and applies its next command. Returns whether it may have more.
    fn step(&mut self, number: usize) -> bool {
        self.assign();
        let Some(owner) = self.owners.values_mut().nth(number) else { return false };
        let now = Instant::ZERO.after(Duration::from_millis(self.h.now_ms));
        let (view, mut has_more) = (self.h.view(), None);
        let op = loop {
            match owner.step(now, &view).expect("readable") {
                OwnerStep::Continue => {}
                OwnerStep::Propose(op) => break op,
                OwnerStep::Read { after, .. } if has_more.is_none() => {
                    let page =
                        owner.events().read(&view, after, self.batch_bytes).expect("readable");
                    let offset = view.head().expect("readable").time_offset.as_millis();
                    let now_ms = self.h.now_ms.cast_signed() - i64::try_from(offset).expect("fits");
                    let batch = Batch {
                        log_time: (!page.more).then_some(now_ms),
                        time_max: (offset > 0).then_some(now_ms),
                        ..page
                    };
                    let batch = owner.views().read(&view, after, batch, self.batch_bytes);
                    let batch = batch.expect("readable");
                    has_more = Some(batch.more);
                    owner.deliver(batch);
                }
                OwnerStep::Read { .. } | OwnerStep::Stop => return has_more == Some(true),
            }
        };
        drop(view);
        let outcome = self.h.outcome(op.clone()).result;
        assert!(!matches!(outcome, Some(outcome::Result::Refusal(_))), "{outcome:?}");
        self.commits.extend(if let Op::CommitQuery(commit) = op { Some(commit) } else { None });
        true
    }

    fn run(&mut self) {
        let mut idle = 0;
        for round in 0.. {
            assert!(round < 20_000, "the owners never rest");
            let busy = (0..8).filter(|&number| self.step(number)).count();
            idle = if busy > 0 { 0 } else { idle + 1 };
            if idle == 3 {
                return;
            }
        }
    }

    fn id(&self, name: &str) -> u64 {
        self.h.view().definition(name).expect("readable").expect(name).id
    }

    fn state(&self, name: &str) -> ViewState {
        self.h.view().view_state(self.id(name)).expect("readable").expect(name)
    }

    fn rows(&self, name: &str) -> Rows {
        let page = self.h.view().view_rows(self.id(name), &[], None, usize::MAX, usize::MAX);
        page.expect("readable").rows.iter().map(|(_, json)| pair(json)).collect()
    }

    fn status(&self, name: &str) -> QueryStatus {
        let all = self.h.view().queries(&ListQueriesRequest::default()).expect("readable").queries;
        all.into_iter().find(|query| query.name == name).expect(name)
    }

    /// The sums by key of the events up to a position.
    fn sums(&self, position: u64) -> Rows {
        let mut sums = BTreeMap::new();
        for (_, k, v) in self.input.iter().filter(|(at, ..)| *at <= position) {
            *sums.entry(*k).or_insert(0) += v;
        }
        sums.into_iter().collect()
    }
}

#[test]
fn a_view_commits_each_append_at_once_in_one_entry_and_nothing_while_it_is_idle() {
    let mut node = Node::new(&[SUMS]);
    node.run();
    assert!(node.state("sums").is_ready);
    node.commits.clear();
    for n in 0..20 {
        let position = node.append(n % 3, n + 1);
        assert_eq!(node.state("sums").position, position - 1);
        node.run();
        assert_eq!(node.state("sums").position, position);
        assert_eq!(node.rows("sums"), node.sums(position));
    }
    assert_eq!(node.commits.len(), 20);
    let progress = node.commits[19].progress.clone().unwrap();
    assert_eq!(progress.log_time, convert::timestamp(node.h.now_ms.cast_signed()));
    assert!(node.commits.iter().all(|commit| commit.changes.len() == 1));
    for _ in 0..100 {
        node.h.now_ms += 1_000;
        let position = node.append_to("other", 0, 0);
        node.run();
        assert_eq!(node.state("sums").position, position);
    }
    assert_eq!(node.commits.len(), 20);
}

#[test]
fn an_event_without_a_change_is_included_at_once() {
    let mut node = Node::new(&[
        "CREATE MATERIALIZED VIEW big AS SELECT k, MAX(v) AS v FROM t WHERE v > 9 GROUP BY k",
        "CREATE MATERIALIZED VIEW copy AS SELECT * FROM big",
    ]);
    node.run();
    let position = node.append(1, 1);
    while node.step(0) {}
    assert_eq!([node.state("big").position, node.state("copy").position], [position; 2]);
}

/// Views that are created at any time, over one another, with owners that run in any order and crash.
#[test]
#[ignore = "slow: .ci/slow runs it"]
fn chains_and_diamonds_have_the_result_of_their_position_after_every_entry() {
    type Model = fn(Rows) -> Rows;
    let views: [(&str, &str, Model); 5] = [
        ("sums", "AS SELECT k, SUM(v) AS v FROM t GROUP BY k", |sums| sums),
        ("some_keys", "AS SELECT k, v FROM sums WHERE k IN (1, 4, 5) OR k > 9", |mut sums| {
            sums.retain(|(k, _)| [1, 4, 5].contains(k) || *k > 9);
            sums
        }),
        // One event changes all rows.
        (
            "shifted",
            "(PRIMARY KEY (k)) AS SELECT k, v + total AS v FROM sums, \
             (SELECT SUM(v) AS total FROM t) AS b",
            |sums| {
                let total: u64 = sums.iter().map(|(_, v)| v).sum();
                sums.into_iter().map(|(k, v)| (k, v + total)).collect()
            },
        ),
        (
            "diamond",
            "(PRIMARY KEY (k)) AS SELECT a.k, b.v - a.v AS v FROM sums a JOIN shifted b ON a.k = b.k",
            |sums| sums.iter().map(|(k, _)| (*k, sums.iter().map(|(_, v)| v).sum())).collect(),
        ),
        (
            "parity",
            "AS SELECT MOD(v, 2) AS k, COUNT(*) AS v FROM sums GROUP BY MOD(v, 2)",
            |sums| {
                let count =
                    |rest| (rest, sums.iter().filter(|(_, v)| v % 2 == rest).count() as u64);
                [count(0), count(1)].into_iter().filter(|(_, count)| *count > 0).collect()
            },
        ),
    ];
    let mut all = Vec::new();
    for seed in 0..3 {
        let (mut node, mut rng, mut created) = (Node::new(&[]), Rng::new(seed), 0);
        node.size = if seed % 3 == 0 { EntrySize::default() } else { SMALL };
        for turn in 0..1_500 {
            node.batch_bytes = 1 + rng.below(400) as usize;
            match rng.below(100) {
                _ if turn % 150 == 149 && created < views.len() => {
                    let (name, rest, _) = views[created];
                    node.sql(&format!("CREATE MATERIALIZED VIEW {name} {rest}")).unwrap();
                    created += 1;
                }
                0..4 => _ = node.append(rng.below(12), 1 + rng.below(9)),
                4 => _ = node.append_to("other", 0, 0),
                5 => node.session = 0,
                6..12 => node.h.now_ms += 100,
                _ => _ = node.step(rng.below(created.max(1) as u64) as usize),
            }
            for (name, _, model) in &views[..created] {
                let state = node.state(name);
                assert_eq!(state.paused, None, "{name}, seed {seed}");
                if state.is_ready {
                    let expected = model(node.sums(state.position));
                    assert_eq!(node.rows(name), expected, "{name}, seed {seed}, turn {turn}");
                }
            }
        }
        let last = node.append(0, 1);
        node.run();
        for (name, _, model) in views {
            assert_eq!((node.state(name).position, node.state(name).is_ready), (last, true));
            assert_eq!(node.rows(name), model(node.sums(last)), "{name}, seed {seed}");
        }
        all.append(&mut node.commits);
    }
    let copies = |of: &ViewCursor| of.backfill_from.as_ref().is_some_and(|key| !key.is_empty());
    assert!(all.iter().any(|part| part.partial && part.cursors.iter().any(copies)));
    assert!(all.iter().any(|part| part.progress.is_none() && !part.changes.is_empty()));
}

#[test]
fn a_query_gets_the_rows_of_a_view_and_then_each_change_once() {
    let mut node = Node::new(&[SUMS]);
    (node.size, node.batch_bytes) = (SMALL, 100);
    (0..20).for_each(|k| _ = node.append(k, 1));
    node.run();
    node.sql("INSERT INTO STREAM 'out' SELECT k, v FROM sums").unwrap();
    for turn in 0..60 {
        node.append(turn * 7 % 20, 1);
        while node.step(0) {}
        node.step(1);
        node.session *= u64::from(turn % 7 > 0);
    }
    for _ in 0..2 {
        node.h.now_ms += 1_000;
        node.run();
    }
    let mut table = BTreeMap::new();
    for event in node.h.view().events("out", 0, usize::MAX, usize::MAX).unwrap() {
        let (k, v) = pair(event.data());
        let before = table.insert(k, v);
        assert_eq!(before.is_none(), event.r#type == "INSERT");
        assert!(before.is_none_or(|before| before + 1 == v), "{k}: {before:?}, {v}");
    }
    assert_eq!(Rows::from_iter(table), node.rows("sums"));
}

#[test]
fn a_live_reader_is_woken_only_by_its_view_and_reports_a_gap_or_a_drop() {
    let wide = "CREATE MATERIALIZED VIEW wide AS \
        SELECT k, SUM(v) AS v, REPEAT('x', 500000) AS x FROM t GROUP BY k";
    let mut node = Node::new(&[wide]);
    let position = node.append(1, 1);
    node.run();
    let definitions = Definitions::read(&node.h.view()).unwrap();
    let query = definitions.catalog().query("SELECT * FROM wide EMIT CHANGES").unwrap();
    let read = |node: &Node, last: &Batch| {
        let batch = Batch { position, caught_up: true, ..Batch::default() };
        last.views.read(&node.h.view(), last.position, batch, 1_000).unwrap()
    };
    let mut batch = Batch { views: ViewReader::new(query.views(), &[]), ..Batch::default() };
    while !batch.caught_up {
        batch = read(&node, &batch);
    }
    let has_news = |node: &Node| batch.views.has_news(&node.h.view(), position, false).unwrap();
    node.append_to("other", 0, 0);
    node.append(1, 1);
    assert!(!has_news(&node));
    node.run();
    assert!(has_news(&node));
    while node.state("wide").first_change < 2 {
        node.append(1, 1);
        node.run();
    }
    assert!(read(&node, &batch).gap.unwrap().contains("were removed before the query read them"));
    assert_eq!(node.sql("DROP MATERIALIZED VIEW wide").unwrap(), "dropped materialized view wide");
    assert!(has_news(&node) && read(&node, &batch).gap.unwrap().contains("was dropped"));
}

#[test]
fn a_view_that_cannot_store_a_row_pauses_with_what_to_write_instead() {
    for (select, advice) in [
        ("SELECT k, v, '' AS x FROM t", "whose key is unique"),
        (
            "SELECT t.v AS k, n AS v, '' AS x FROM t JOIN (VALUES (1), (2)) AS u (n) ON n <= t.v",
            "PRIMARY KEY",
        ),
        ("SELECT k, v, REPEAT('x', CAST(v * 3000 AS INT)) AS x FROM t", "a key has more than"),
        (
            "SELECT v AS k, v, '' AS x, REPEAT('y', CAST(v * 300000 AS INT)) AS y, \
          REPEAT('z', CAST(v * 300000 AS INT)) AS z FROM t",
            "fewer or shorter columns",
        ),
    ] {
        let mut node =
            Node::new(&[&format!("CREATE MATERIALIZED VIEW m (PRIMARY KEY (k, x)) AS {select}")]);
        node.append(1, 1);
        node.run();
        node.append(1, 2);
        node.run();
        let reason = node.state("m").paused.unwrap();
        assert!(reason.contains(advice), "{reason}");
        assert_eq!((node.rows("m"), node.state("m").position), (vec![(1, 1)], 1));
        let resumed = node.sql("RESUME MATERIALIZED VIEW m WITH ('skip-position' = '2')");
        assert_eq!(resumed.unwrap(), "resumed materialized view m");
        node.run();
        assert_eq!((node.rows("m"), node.state("m").position), (vec![(1, 1)], 2));
    }
}

#[test]
fn readers_keep_a_view_until_its_replacement_has_caught_up() {
    let mut node = Node::new(&[SUMS]);
    (node.size, node.batch_bytes) = (SMALL, 100);
    (0..30).for_each(|n| _ = node.append(n % 10, 1));
    node.run();
    let (old, doubled) = (node.id("sums"), SUMS.replace("SUM(v)", "SUM(2 * v)"));
    let replace = doubled.replace("CREATE", "CREATE OR REPLACE");
    assert!(node.sql(&replace).unwrap().starts_with("replacing materialized view sums"));
    for turn in 0.. {
        assert!(turn < 1_000 && node.state("sums").is_ready);
        let factor = if node.id("sums") == old { 1 } else { 2 };
        let sums = node.sums(node.state("sums").position).into_iter();
        assert_eq!(node.rows("sums"), Rows::from_iter(sums.map(|(k, v)| (k, v * factor))));
        if factor == 2 {
            assert!(turn > 10 && node.state("sums").position >= 30);
            break;
        } else if turn % 20 == 0 {
            node.append(1, 1);
        }
        node.step(turn % 2);
    }
    assert_eq!(node.sql(&replace).unwrap(), "materialized view sums is unchanged");
    let own = "CREATE OR REPLACE MATERIALIZED VIEW sums AS SELECT * FROM sums";
    assert!(node.sql(own).is_err());
    assert_eq!(node.sql("PAUSE MATERIALIZED VIEW sums").unwrap(), "paused materialized view sums");
}

/// A node on which a query of other semantics has processed the event (1, 1), but not yet (1, 2).
fn with_semantics(sql: &str, semantics: u32) -> Node {
    // No owner runs such a query, so its commits come from a twin with the same ids.
    let mut twin = Node::new(&[sql]);
    twin.append(1, 1);
    twin.run();

    let mut node = Node::new(&[]);
    let definitions = Definitions::read(&node.h.view()).expect("readable");
    let change = definitions.change(sql, &definitions.statement(sql).expect(sql), "");
    let Ok(Some(Op::CreateDefinition(mut create))) = change else { panic!("{sql}") };
    create.definition.get_or_insert_default().semantics = semantics;
    node.h.apply(Op::CreateDefinition(create));
    node.append(1, 1);
    node.assign();
    for commit in twin.commits {
        node.h.apply(Op::CommitQuery(commit));
    }
    node.append(1, 2);
    node
}

#[test]
fn a_query_of_other_semantics_pauses_with_its_output_until_it_is_rebuilt() {
    let create = "CREATE QUERY q AS INSERT INTO STREAM 'out' SELECT k, v FROM t";
    let output = |node: &Node| {
        let events = node.h.view().events("out", 0, usize::MAX, usize::MAX).unwrap();
        Rows::from_iter(events.iter().map(|event| pair(event.data())))
    };
    let mut node = with_semantics(create, 0);
    node.run();
    let reason = node.status("q").reason;
    assert!(reason.contains("SHOW CREATE QUERY `q`, run DROP QUERY `q`"), "{reason}");

    assert_eq!(node.sql("RESUME QUERY q").unwrap(), "resumed query q");
    node.run();
    assert_eq!(node.status("q").reason, reason);
    assert_eq!(output(&node), [(1, 1)]);

    node.sql("DROP QUERY `q`").unwrap();
    node.sql(create).unwrap();
    node.run();
    assert_eq!(output(&node), [(1, 1), (1, 1), (1, 2)]);
}

#[test]
fn a_view_of_other_semantics_pauses_with_its_rows_until_it_is_rebuilt() {
    let mut node = with_semantics(SUMS, SEMANTICS + 1);
    node.run();
    let reason = node.state("sums").paused.unwrap();
    assert!(reason.contains("CREATE OR REPLACE MATERIALIZED VIEW"), "{reason}");

    node.sql("RESUME MATERIALIZED VIEW sums").unwrap();
    assert_eq!(node.state("sums").paused, None);
    node.run();
    assert_eq!(node.state("sums").paused, Some(reason));
    assert_eq!(node.rows("sums"), [(1, 1)]);

    node.sql(&SUMS.replace("CREATE", "CREATE OR REPLACE")).unwrap();
    node.run();
    assert_eq!(node.rows("sums"), [(1, 3)]);
}

#[test]
fn a_repair_of_log_time_pauses_the_views_that_followed_it_and_their_replacements_are_right() {
    const DAY_MS: u64 = 86_400_000;
    let recent = "CREATE OR REPLACE MATERIALIZED VIEW recent AS SELECT k, SUM(v) AS v FROM timed \
                  WHERE ts > NOW() - INTERVAL '1' HOUR GROUP BY k";
    let timed = "CREATE SOURCE timed (k BIGINT, v BIGINT, \
                 ts TIMESTAMP(3) METADATA FROM 'record_time') FROM STREAM 'in'";
    let mut node = Node::new(&[timed, recent, SUMS]);
    node.append(1, 1);
    node.h.now_ms += DAY_MS;
    node.append(1, 2);
    node.run();
    assert_eq!((node.rows("recent"), node.state("recent").paused), (vec![(1, 2)], None));
    node.h.apply(Op::SetTimeOffset(SetTimeOffset { expected_ms: 0, offset_ms: DAY_MS }));
    node.append(1, 4);
    node.run();
    assert!(node.state("recent").paused.unwrap().contains("CREATE OR REPLACE"));
    assert_eq!((node.rows("sums"), node.state("sums").paused), (vec![(1, 7)], None));
    assert!(node.state("sums").log_time_ms <= node.h.now_ms - DAY_MS);
    node.sql(recent).unwrap();
    node.run();
    // The next owner continues from the stored state.
    node.session = 0;
    node.append(1, 8);
    node.run();
    assert_eq!((node.rows("recent"), node.state("recent").paused), (vec![(1, 15)], None));
    node.h.now_ms += DAY_MS / 2;
    node.append(1, 16);
    node.run();
    assert_eq!(node.rows("recent"), [(1, 18)]);
}
