//! Compares MATCH_RECOGNIZE with a matcher that backtracks over whole partitions, as the standard
//! describes it. Patterns, conditions and events are generated.

use std::env;

use serde_json::json;

use crate::expressions::Dice;
use crate::run::{Checked, Log, Table, report, same_rows};

const VARIABLES: [&str; 3] = ["A", "B", "C"];

#[derive(Clone, Copy)]
struct Event {
    /// A power of two, so that a sum identifies its rows.
    id: i64,
    k: i64,
    v: Option<i64>,
    ts: i64,
}

/// The rows of a partition, the start of a match, and the variable of each row from there on.
#[derive(Clone, Copy)]
struct Mapping<'a> {
    rows: &'a [Event],
    start: usize,
    variables: &'a [usize],
}

impl Mapping<'_> {
    /// The numbers of the rows of a variable. `U` is A or B, and `*` is any.
    fn of(self, name: &str) -> Vec<usize> {
        let has = |n: usize| name == "*" || name == VARIABLES[n] || name == "U" && n < 2;
        let rows = self.variables.iter().zip(self.start..);
        rows.filter(|(variable, _)| has(**variable)).map(|(_, row)| row).collect()
    }

    fn first(self, name: &str, offset: usize) -> Option<i64> {
        self.rows[*self.of(name).get(offset)?].v
    }

    fn last(self, name: &str, offset: usize) -> Option<i64> {
        self.rows[*self.of(name).iter().nth_back(offset)?].v
    }

    fn before(self, row: Option<&usize>, offset: usize) -> Option<i64> {
        self.rows[row?.checked_sub(offset)?].v
    }

    fn values(self, name: &str) -> Vec<i64> {
        self.of(name).iter().filter_map(|row| self.rows[*row].v).collect()
    }

    fn sum(self, name: &str) -> Option<i64> {
        self.values(name).into_iter().reduce(|a, b| a + b)
    }

    fn ids(self, name: &str) -> Option<i64> {
        self.of(name).iter().map(|row| self.rows[*row].id).reduce(|a, b| a + b)
    }
}

/// An expression, and its value. `@` stands for a variable.
type Term = (&'static str, fn(Mapping<'_>, &str) -> Option<i64>);

const TERMS: [Term; 18] = [
    ("v", |m, _| m.last("*", 0)),
    ("@.v", |m, x| m.last(x, 0)),
    ("FIRST(@.v)", |m, x| m.first(x, 0)),
    ("FIRST(@.v, 1)", |m, x| m.first(x, 1)),
    ("LAST(@.v, 1)", |m, x| m.last(x, 1)),
    ("RUNNING LAST(v, 2)", |m, _| m.last("*", 2)),
    ("PREV(v)", |m, _| m.before(m.of("*").last(), 1)),
    ("PREV(@.v, 2)", |m, x| m.before(m.of(x).last(), 2)),
    ("PREV(FIRST(@.v))", |m, x| m.before(m.of(x).first(), 1)),
    ("COUNT(*)", |m, _| Some(m.variables.len() as i64)),
    ("COUNT(@.*)", |m, x| Some(m.of(x).len() as i64)),
    ("ARRAY_AGG(@.v)[2]", |m, x| m.first(x, 1)),
    ("COUNT(@.v)", |m, x| Some(m.values(x).len() as i64)),
    ("SUM(@.v - 1)", |m, x| Some(m.sum(x)? - m.values(x).len() as i64)),
    ("AVG(@.v)", |m, x| Some(m.sum(x)? / m.values(x).len() as i64)),
    ("MIN(@.v)", |m, x| m.values(x).into_iter().min()),
    ("MAX(@.v)", |m, x| m.values(x).into_iter().max()),
    ("ASCII(LAST(CLASSIFIER(), 1)) - 65", |m, _| Some(*m.variables.iter().nth_back(1)? as i64)),
];

/// Whether a term is NULL, or is at most or at least a constant or the row's value.
struct Condition {
    term: Term,
    name: &'static str,
    at_most: bool,
    bound: Option<i64>,
    or_null: bool,
}

impl Condition {
    fn generate(dice: &Dice) -> Self {
        let plain = dice.one_in(2);
        Self {
            term: if plain { TERMS[0] } else { dice.pick(&TERMS) },
            name: dice.pick(&["A", "B", "C", "U"]),
            at_most: dice.one_in(2),
            bound: (plain || dice.one_in(2)).then(|| dice.between(1, 3)),
            or_null: !dice.one_in(3),
        }
    }

    fn sql(&self) -> String {
        let term = self.term.0.replace('@', self.name);
        let sign = if self.at_most { "<=" } else { ">=" };
        let bound = self.bound.map_or("v".into(), |bound| bound.to_string());
        let or = if self.or_null { format!(" OR {term} IS NULL") } else { String::new() };
        format!("{term} {sign} {bound}{or}")
    }

    fn holds(&self, mapping: Mapping<'_>) -> bool {
        let Some(value) = self.term.1(mapping, self.name) else { return self.or_null };
        let bound = self.bound.or_else(|| mapping.last("*", 0));
        bound.is_some_and(|bound| if self.at_most { value <= bound } else { value >= bound })
    }
}

enum Node {
    Variable(usize),
    Sequence(Vec<Self>),
    Choice(Vec<Self>),
    Repeat { body: Box<Self>, least: usize, most: Option<usize>, greedy: bool },
}

impl Node {
    fn generate(dice: &Dice, depth: u32) -> Self {
        let parts = || (0..2).map(|_| Self::generate(dice, depth - 1)).collect();
        let body = match dice.between(0, 6) {
            0 if depth > 0 => Self::Sequence(parts()),
            1 if depth > 0 => Self::Choice(parts()),
            _ => Self::Variable(dice.pick(&[0, 1, 2])),
        };
        if dice.one_in(3) {
            return body;
        }
        let least = dice.pick(&[0, 0, 1, 1, 2]);
        let most = dice.pick(&[None, None, Some(least.max(1)), Some(least + 2)]);
        let (least, most) = if body.may_be_empty() { (0, Some(1)) } else { (least, most) };
        Self::Repeat { body: Box::new(body), least, most, greedy: !dice.one_in(3) }
    }

    fn may_be_empty(&self) -> bool {
        match self {
            Self::Variable(_) => false,
            Self::Sequence(parts) => parts.iter().all(Self::may_be_empty),
            Self::Choice(parts) => parts.iter().any(Self::may_be_empty),
            Self::Repeat { body, least, .. } => *least == 0 || body.may_be_empty(),
        }
    }

    fn sql(&self) -> String {
        let all = |parts: &[Self], sign| parts.iter().map(Self::sql).collect::<Vec<_>>().join(sign);
        match self {
            Self::Variable(variable) => VARIABLES[*variable].into(),
            Self::Sequence(parts) => format!("({})", all(parts, " ")),
            Self::Choice(parts) => format!("({})", all(parts, "|")),
            Self::Repeat { body, least, most, greedy } => {
                let quantifier = match (least, most) {
                    (0, None) => "*".into(),
                    (1, None) => "+".into(),
                    (0, Some(1)) => "?".into(),
                    (_, None) => format!("{{{least},}}"),
                    (0, Some(most)) => format!("{{,{most}}}"),
                    (_, Some(most)) if most == least => format!("{{{most}}}"),
                    (_, Some(most)) => format!("{{{least},{most}}}"),
                };
                body.sql() + &quantifier + if *greedy { "" } else { "?" }
            }
        }
    }
}

/// The search for the preferred match from one row.
struct Search<'a> {
    conditions: &'a [Option<Condition>],
    rows: &'a [Event],
    start: usize,
    within: Option<i64>,
    variables: Vec<usize>,
    /// Whether it has asked for a row after the last one.
    exhausted: bool,
}

type Rest<'r, 'a> = &'r dyn Fn(&mut Search<'a>) -> bool;

impl<'a> Search<'a> {
    fn mapping(&self) -> Mapping<'_> {
        Mapping { rows: self.rows, start: self.start, variables: &self.variables }
    }

    /// Whether `node` and then `rest` match. If so, `variables` has the match.
    fn matches(&mut self, node: &Node, rest: Rest<'_, 'a>) -> bool {
        match node {
            Node::Variable(variable) => {
                let Some(row) = self.rows.get(self.start + self.variables.len()) else {
                    self.exhausted = true;
                    return false;
                };
                self.variables.push(*variable);
                let found =
                    self.within.is_none_or(|limit| row.ts - self.rows[self.start].ts < limit)
                        && self.conditions[*variable]
                            .as_ref()
                            .is_none_or(|condition| condition.holds(self.mapping()))
                        && rest(self);
                self.variables.pop_if(|_| !found);
                found
            }
            Node::Sequence(parts) => self.sequence(parts, rest),
            Node::Choice(parts) => parts.iter().any(|part| self.matches(part, rest)),
            Node::Repeat { .. } => self.repeat(node, 0, rest),
        }
    }

    fn sequence(&mut self, parts: &[Node], rest: Rest<'_, 'a>) -> bool {
        let [first, others @ ..] = parts else { return rest(self) };
        self.matches(first, &|search| search.sequence(others, rest))
    }

    fn repeat(&mut self, node: &Node, done: usize, rest: Rest<'_, 'a>) -> bool {
        let Node::Repeat { body, least, most, greedy } = node else { unreachable!() };
        let again = |search: &mut Self| {
            Some(done) != *most
                && search.matches(body, &|search| search.repeat(node, done + 1, rest))
        };
        let leave = |search: &mut Self| done >= *least && rest(search);
        [*greedy, !*greedy]
            .into_iter()
            .any(|repeats| if repeats { again(self) } else { leave(self) })
    }
}

struct Case {
    pattern: Vec<Node>,
    conditions: Vec<Option<Condition>>,
    measures: Vec<(Term, &'static str)>,
    skip: &'static str,
    within: Option<i64>,
}

impl Case {
    fn generate(dice: &Dice) -> Self {
        let pattern = loop {
            let depth = dice.pick(&[0, 1, 2]);
            let parts: Vec<_> =
                (0..dice.between(2, 4)).map(|_| Node::generate(dice, depth)).collect();
            let text: String = parts.iter().map(Node::sql).collect();
            if VARIABLES.iter().all(|variable| text.contains(variable))
                && !parts.iter().all(Node::may_be_empty)
            {
                break parts;
            }
        };
        let (past, next) = ("PAST LAST ROW", "TO NEXT ROW");
        Self {
            pattern,
            conditions: (0..3)
                .map(|_| (!dice.one_in(6)).then(|| Condition::generate(dice)))
                .collect(),
            measures: (0..3).map(|_| (dice.pick(&TERMS), dice.pick(&["A", "C", "U"]))).collect(),
            skip: dice.pick(&[past, past, past, next, next, "TO FIRST C", "TO LAST B", "TO U"]),
            within: dice.one_in(3).then(|| dice.between(2, 8)),
        }
    }

    fn sql(&self) -> String {
        let pattern: Vec<_> = self.pattern.iter().map(Node::sql).collect();
        let measures = self.measures.iter().zip(0..);
        let measures =
            measures.map(|(((sql, _), x), n)| format!(", {} AS m{n}", sql.replace('@', x)));
        let definitions =
            (self.conditions.iter().zip(VARIABLES)).filter_map(|(condition, name)| {
                Some(format!("{name} AS {}", condition.as_ref()?.sql()))
            });
        let definitions = definitions.collect::<Vec<_>>().join(", ");
        format!(
            "SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts, id DESC
             MEASURES SUM(A.id) AS a, SUM(B.id) AS b, SUM(C.id) AS c{}
             AFTER MATCH SKIP {} PATTERN ({}) {} SUBSET U = (A, B) {} {definitions})",
            measures.collect::<String>(),
            self.skip,
            pattern.join(" "),
            self.within
                .map_or(String::new(), |seconds| format!("WITHIN INTERVAL '{seconds}' SECOND")),
            if definitions.is_empty() { "" } else { "DEFINE" },
        )
    }

    /// Whether the end of the input takes no rows back from a greedy quantifier; see the reference.
    fn ends_as_in_flink(&self) -> bool {
        let is_open = |node: &Node| match node {
            Node::Repeat { least, most, greedy, .. } => *greedy && Some(*least) != *most,
            _ => false,
        };
        let last = self.pattern.iter().rposition(|node| !node.may_be_empty()).unwrap_or(0);
        self.within.is_none()
            && !self.pattern.iter().any(|node| node.sql().contains('('))
            && !self.pattern[last..].iter().any(is_open)
    }

    /// The matches in one sorted partition; None if AFTER MATCH SKIP fails.
    fn expected(&self, rows: &[Event]) -> Option<Table> {
        let Self { conditions, within, .. } = self;
        let mut table = Table::new();
        let mut start = 0;
        while start < rows.len() {
            let variables = Vec::new();
            let mut search =
                Search { conditions, rows, start, within: *within, variables, exhausted: false };
            if !search.sequence(&self.pattern, &|_| true) {
                start += 1;
                continue;
            } else if search.exhausted && self.ends_as_in_flink() {
                break;
            }
            let found = search.mapping();
            let cells = ([Some(rows[0].k)]
                .into_iter()
                .chain(VARIABLES.map(|variable| found.ids(variable))))
            .chain(self.measures.iter().map(|((_, value), name)| value(found, name)));
            table.push(cells.map(|cell| json!(cell).to_string()).collect());
            let resume = match self.skip {
                "PAST LAST ROW" => Some(start + found.variables.len()),
                "TO NEXT ROW" => Some(start + 1),
                "TO FIRST C" => found.of("C").first().copied(),
                other => found.of(&other[other.len() - 1..]).pop(),
            };
            start = resume.filter(|resume| *resume > start)?;
        }
        Some(table)
    }
}

/// The events arrive up to `disorder` seconds late, and the watermark waits just so long.
fn log(events: &[Event], disorder: i64, dice: &Dice) -> Log {
    let mut arrivals = events.to_vec();
    arrivals.sort_by_cached_key(|event| event.ts + dice.between(0, disorder));
    let events = arrivals.iter().map(|Event { id, k, v, ts }| {
        ("t".to_owned(), 0, json!({"id": id, "k": k, "v": v, "ts": ts * 1000}).to_string())
    });
    let source = format!(
        "CREATE SOURCE t (unused STRING, ts TIMESTAMP(3), v INT, id BIGINT, k INT,
         WATERMARK FOR ts AS ts - INTERVAL '{disorder}' SECOND) FROM STREAM 't'"
    );
    Log::new(&source, events.collect())
}

/// Returns the number of matches.
fn check(case: &Case, dice: &Dice) -> Checked<usize> {
    let mut ts = 0;
    let events = (0..24).map(|n| {
        ts += dice.pick(&[0, 0, 1, 1, 2]);
        Event { id: 1 << n, k: n % 2, v: (!dice.one_in(10)).then(|| dice.between(0, 4)), ts }
    });
    let mut events: Vec<_> = events.collect();
    let logs = [0, 5].map(|disorder| log(&events, disorder, dice));
    events.sort_by_key(|event| (event.k, event.ts, -event.id));
    let partitions = events.chunk_by(|a, b| a.k == b.k).map(|rows| case.expected(rows));
    let Some(expected) = partitions.collect::<Option<Vec<_>>>().map(|parts| parts.concat()) else {
        return match logs[1].final_rows(&case.sql()) {
            Err(error) if error.to_string().contains("AFTER MATCH SKIP TO names") => Ok(0),
            other => Err(format!("expected that the skip fails, found {other:?}").into()),
        };
    };
    same_rows("final rows", &logs[1].final_rows(&case.sql())?, &expected)?;
    for log in logs {
        same_rows("changes", &log.folded_changes(&case.sql())?, &expected)?;
    }
    Ok(expected.len())
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn generated_patterns_match_the_rows_that_backtracking_finds() {
    let setting = |name, default| env::var(name).map_or(default, |n| n.parse().expect("a number"));
    let (first, count) = (setting("QUORATE_SQL_FIRST", 0), setting("QUORATE_SQL_SEEDS", 500));
    let mut failures = Vec::new();
    let mut empty = 0;
    for seed in first..first + count {
        let dice = Dice::new(seed);
        let case = Case::generate(&dice);
        match check(&case, &dice) {
            Ok(matches) => empty += u64::from(matches == 0),
            Err(error) => failures.push(format!(
                "QUORATE_SQL_FIRST={seed} QUORATE_SQL_SEEDS=1\n{}\n{error}",
                case.sql()
            )),
        }
    }
    report(failures);
    assert!(empty <= 5 + count / 2, "{empty} results are empty, which proves little");
}
