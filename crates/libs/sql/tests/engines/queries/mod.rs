//! Generates queries as random trees of operators, with one common table expression for each.
//!
//! For DuckDB, windows, temporal joins and the rules for late rows are stated in ordinary SQL. The first
//! column of every relation is `k`, a small integer, so that joins and groups find matching rows.

use crate::events::{LATENESS, interval};
use crate::expressions::{Dice, Ty, Typed};

mod nested;

const BOUNDS: &str = "window_start, window_end";

pub(crate) struct Generated {
    pub(crate) select: String,
    /// Sometimes an ORDER BY with a LIMIT for it.
    pub(crate) order: Option<String>,
    /// Whether it has a construct that only a query that ends may have.
    pub(crate) must_end: bool,
}

pub(crate) fn generate(dice: &Dice, late: bool) -> Generated {
    let mut generator = Generator { dice, late, tables: Vec::new(), joins: 0, must_end: false };
    let result = generator.relation(dice.pick(&[1, 1, 2, 2, 3, 3, 4]));
    let mut columns = result.scope("");
    if dice.one_in(4) {
        columns.drain(..dice.between(0, columns.len() as i64 - 1) as usize);
    }
    let order = dice.one_in(6).then(|| {
        format!(
            "{} LIMIT {} OFFSET {}",
            dice.order(&columns),
            dice.between(1, 20),
            dice.between(0, 2)
        )
    });
    let with = if generator.tables.is_empty() { "" } else { "WITH " };
    let tables = generator.tables.join(",\n");
    let select = format!("{with}{tables}\nSELECT {} FROM {}", list(&columns), result.name);
    Generated { select, order, must_end: generator.must_end }
}

#[derive(Clone, Default)]
struct Relation {
    name: String,
    columns: Vec<Typed>,
    /// Whether it also has the time column `ts`.
    timed: bool,
    /// If each row is an event with its `pos`, and thus can be late: the streams of these events.
    streams: Vec<&'static str>,
}

impl Relation {
    fn source(name: &str, streams: &[&'static str]) -> Self {
        let names = ["k", "n", "d", "f", "s", "ok", "t"].map(str::to_owned);
        let types = [Ty::Int, Ty::Int, Ty::Decimal, Ty::Double, Ty::String, Ty::Bool, Ty::Time];
        let columns = names.into_iter().zip(types).collect();
        Self { name: name.to_owned(), columns, timed: true, streams: streams.to_vec() }
    }

    fn scope(&self, prefix: &str) -> Vec<Typed> {
        let time = self.timed.then(|| ("ts".to_owned(), Ty::Time));
        self.columns
            .iter()
            .chain(&time)
            .map(|(name, ty)| (format!("{prefix}{name}"), *ty))
            .collect()
    }

    /// For DuckDB: whether the watermark was at most `time` when the row arrived.
    fn in_time(&self, time: &str) -> String {
        if self.streams.is_empty() {
            return "TRUE".to_owned();
        }
        let streams = self.streams.join("', '");
        format!(
            "{time} >= (SELECT min(mark) FROM marks WHERE mark_pos = pos AND name IN ('{streams}'))"
        )
    }

    /// As the input of an operator that drops the rows behind the watermark.
    fn without_late(&self) -> String {
        format!("«{0}¦(FROM {0} WHERE {1})»", self.name, self.in_time("epoch_ms(ts)"))
    }
}

#[derive(Clone, Copy)]
struct Window {
    function: &'static str,
    /// The slide, step or gap.
    step: i64,
    size: i64,
    offset: i64,
    /// Whether sessions are partitioned by `k`.
    keyed: bool,
}

impl Window {
    /// The table function. DuckDB drops late rows, unless `lateness` is None.
    fn over(self, input: &Relation, time: &str, lateness: Option<i64>) -> String {
        let Self { function, step, size, offset, keyed } = self;
        let name = &input.name;
        let partition = if keyed { " PARTITION BY k" } else { "" };
        let mut arguments = vec![interval(step)];
        arguments.extend(matches!(function, "HOP" | "CUMULATE").then(|| interval(size)));
        arguments.extend((offset != 0).then(|| interval(offset)));
        let ms = format!("epoch_ms({time})");
        let floor = |unit| {
            format!("floor(({ms} - ({offset}))::DOUBLE / {unit})::BIGINT * {unit} + {offset}")
        };
        let windows = match function {
            "SESSION" => format!(
                "SELECT *, min({ms}) OVER w AS lo, max({ms}) OVER w + {step} AS hi FROM (
                   SELECT *, count_if(gap) OVER ({partition} ORDER BY {time}) AS island FROM (
                     SELECT *, ({ms} - lag({ms}) OVER ({partition} ORDER BY {time}) > {step}) IS TRUE AS gap
                     FROM {name})) WINDOW w AS (PARTITION BY island{})",
                if keyed { ", k" } else { "" }
            ),
            "CUMULATE" => format!(
                "SELECT *, {} AS lo, lo + j + {step} AS hi FROM {name}, range(0, {size}, {step}) js(j)",
                floor(size)
            ),
            _ => format!(
                "SELECT *, {} - j AS lo, lo + {size} AS hi FROM {name}, range(0, {size}, {step}) js(j)",
                floor(step)
            ),
        };
        // A window closes when the watermark reaches its last millisecond.
        let open =
            lateness.map_or("TRUE".to_owned(), |more| input.in_time(&format!("hi - 2 + {more}")));
        format!(
            "«TABLE({function}(TABLE {name}{partition}, DESCRIPTOR({time}), {}))¦(
             SELECT *, epoch_ms(lo) AS window_start, epoch_ms(hi) AS window_end,
             epoch_ms(hi - 1) AS window_time FROM ({windows}) WHERE {ms} < hi AND {open})»",
            arguments.join(", ")
        )
    }
}

struct Generator<'a> {
    dice: &'a Dice,
    /// Whether events can be late.
    late: bool,
    tables: Vec<String>,
    /// Joins multiply rows, so a query has at most two.
    joins: u32,
    must_end: bool,
}

impl Generator<'_> {
    /// Any relation; most of them retract rows.
    fn relation(&mut self, depth: i64) -> Relation {
        if depth > 0 && self.dice.one_in(2) {
            return self.nested(depth);
        }
        let choice = self.dice.between(0, 21);
        match choice {
            0 if depth == 0 => self.values(),
            1..=5 if depth == 0 => self.leaf(),
            _ if depth == 0 => self.timed(0),
            0 => self.leaf(),
            1..=5 => self.timed(depth),
            6..=9 => {
                let input = self.timed(depth - 1);
                match choice {
                    6 if self.has_marks(&input) && self.may_join() => self.window_join(input),
                    7 if self.may_join() => self.interval_join(&input, self.join_kind()),
                    8 => self.over(&input, true),
                    _ => self.window_top(&input),
                }
            }
            _ => {
                let input = self.relation(depth - 1);
                match choice {
                    10..=12 if self.may_join() => self.join(&input, depth),
                    13..=15 => self.top(&input),
                    16 => self.project(&input),
                    17 => {
                        let other = self.relation(depth / 2);
                        self.union(&input, &other, self.dice.pick(&["UNION ALL", "UNION"]))
                    }
                    18 => {
                        self.add("DISTINCT ", &self.outputs(&input.columns, 1), None, &input.name)
                    }
                    _ => self.aggregate(&input),
                }
            }
        }
    }

    /// A relation that only inserts, and has a time column.
    fn timed(&mut self, depth: i64) -> Relation {
        if depth == 0 {
            let name = self.dice.pick(&["a", "b"]);
            return Relation::source(name, &[name]);
        }
        let input = self.timed(depth - 1);
        match self.dice.between(0, 10) {
            0..=2 => self.window_aggregate(&input, self.window(!self.late), "ts", 0),
            3 | 4 => self.over(&input, false),
            5 if self.may_join() => self.interval_join(&input, "INNER"),
            6 => self.temporal_join(&input, "ts"),
            7 if self.has_marks(&input) => {
                let other = self.timed(0);
                self.union(&input, &other, "UNION ALL")
            }
            8 if !self.late => self.unnest(&input),
            _ => self.project(&input),
        }
    }

    /// An operator that needs a particular source: for allowed lateness, or for log time.
    fn leaf(&mut self) -> Relation {
        let a = Relation::source("a", &[]);
        let result = match self.dice.between(0, 8) {
            0 | 1 => self.window_aggregate(
                &Relation::source("lenient", &["a"]),
                self.window(false),
                "ts",
                LATENESS,
            ),
            2 => {
                // Lateness applies to sessions only with the partition as key.
                let window =
                    Window { function: "SESSION", offset: 0, keyed: true, ..self.window(false) };
                let from = window.over(&Relation::source("patient", &[]), "ts", None);
                let mut outputs = vec![a.columns[0].clone(), ("window_end".to_owned(), Ty::Time)];
                outputs.extend((0..3).map(|_| self.dice.aggregate(&a.columns, "")));
                self.add("", &outputs, None, &format!("{from} GROUP BY k, {BOUNDS}"))
            }
            3 => self.window_aggregate(&a, self.window(false), "pt", 0),
            4 => self.temporal_join(&a, "pt"),
            5 => {
                let from = format!(
                    "a l {} JOIN b «FOR SYSTEM_TIME AS OF l.pt¦» AS r ON l.k = r.k«¦ AND r.pos < l.pos»",
                    self.dice.pick(&["INNER", "LEFT"])
                );
                self.joined(&a, &Relation::source("b", &[]), None, &from)
            }
            6 => {
                let mark = "(SELECT epoch_ms(nullif(mark, -9999999)) FROM marks WHERE mark_pos = pos AND name = 'a')";
                let times = [
                    "«CURRENT_TIMESTAMP¦pt»".to_owned(),
                    format!("«CURRENT_WATERMARK(ts)¦{mark}»"),
                ];
                let outputs =
                    [self.outputs(&a.columns, 0), times.map(|time| (time, Ty::Time)).into()]
                        .concat();
                self.add("", &outputs, None, "a")
            }
            _ => {
                let (time, direction) =
                    (self.dice.pick(&["pt", "ts"]), self.dice.pick(&["ASC", "DESC"]));
                let streams: &[_] = if (time, direction) == ("ts", "ASC") { &["a"] } else { &[] };
                let from = format!(
                    "(SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY {time} {direction}\
                     «¦, pos {direction}») AS rn FROM {}) WHERE rn = 1",
                    Relation::source("a", streams).without_late()
                );
                self.add("", &a.scope(""), None, &from)
            }
        };
        Relation { timed: false, ..result }
    }

    /// Defines a relation. `before` precedes its columns, and `time` becomes its `ts`.
    fn add(&mut self, before: &str, outputs: &[Typed], time: Option<&str>, from: &str) -> Relation {
        let name = format!("r{}", self.tables.len());
        let names = std::iter::once("k".to_owned()).chain((1..).map(|n| format!("{name}c{n}")));
        let columns: Vec<Typed> = names.zip(outputs.iter().map(|output| output.1)).collect();
        let mut items: Vec<_> = outputs
            .iter()
            .zip(&columns)
            .map(|(from, to)| format!("{} AS {}", from.0, to.0))
            .collect();
        items.extend(time.map(|time| format!("{time} AS ts")));
        self.tables.push(format!("{name} AS (SELECT {before}{} FROM {from})", items.join(", ")));
        Relation { name, columns, timed: time.is_some(), streams: Vec::new() }
    }

    /// The key, some other columns, and some expressions.
    fn outputs(&self, scope: &[Typed], depth: i64) -> Vec<Typed> {
        let mut outputs = vec![scope[0].clone()];
        outputs.extend(scope[1..].iter().filter(|_| self.dice.one_in(3)).cloned());
        outputs
            .extend((0..self.dice.between(depth, 2 * depth)).map(|_| self.dice.any(scope, depth)));
        outputs
    }

    fn filter(&self, keyword: &str, scope: &[Typed]) -> String {
        self.dice.maybe(4, format!(" {keyword} {}", self.dice.condition(scope)))
    }

    fn values(&mut self) -> Relation {
        let from = "(VALUES (1, 'a'), (2, 'ab'), (2, 'ab'), (9, CAST(NULL AS STRING))) AS v(x, y)";
        self.add("", &[("x".to_owned(), Ty::Int), ("y".to_owned(), Ty::String)], None, from)
    }

    fn project(&mut self, input: &Relation) -> Relation {
        let scope = input.scope("");
        let from = input.name.clone() + &self.filter("WHERE", &scope);
        let position = if input.streams.is_empty() { "" } else { "pos, " };
        let result =
            self.add(position, &self.outputs(&scope, 3), input.timed.then_some("ts"), &from);
        Relation { streams: input.streams.clone(), ..result }
    }

    fn union(&mut self, left: &Relation, right: &Relation, operator: &str) -> Relation {
        let timed = left.timed && right.timed && operator == "UNION ALL";
        let events = timed && !left.streams.is_empty() && !right.streams.is_empty();
        let position = if events { "pos, " } else { "" };
        let outputs = self.outputs(&left.columns, 1);
        let mut others = vec!["k".to_owned()];
        others.extend(outputs[1..].iter().map(|output| self.dice.column(&right.columns, output.1)));
        others.extend(timed.then(|| "ts".to_owned()));
        let from = format!(
            "{} {operator} SELECT {position}{} FROM {}",
            left.name,
            others.join(", "),
            right.name
        );
        let streams =
            if events { [&left.streams[..], &right.streams].concat() } else { Vec::new() };
        Relation { streams, ..self.add(position, &outputs, timed.then_some("ts"), &from) }
    }

    /// The outputs and the clauses after WHERE of an aggregation by `keys`, and maybe by another key.
    fn grouping(
        &self,
        input: &Relation,
        keys: &mut Vec<Typed>,
        sessions: bool,
    ) -> (Vec<Typed>, String) {
        let dice = self.dice;
        let scope = input.scope("");
        if dice.one_in(3) {
            let (column, ty) = dice.pick(&input.columns);
            let computed = format!("NULLIF({column}, {})", dice.column(&[], ty));
            keys.push((dice.pick(&[column, computed]), ty));
        }
        let mut outputs = keys.clone();
        if keys.first().is_none_or(|key| key.0 != "k") {
            outputs.insert(0, ("MOD(COUNT(*), 5)".to_owned(), Ty::Int));
        }
        outputs.extend((0..dice.between(0, 4)).map(|_| dice.aggregate(&scope, "")));
        let mut clauses = String::new();
        if !keys.is_empty() {
            clauses += &format!(" GROUP BY {}", self.sets(keys, &mut outputs, sessions));
            clauses += &self
                .filter("HAVING", &[("COUNT(*)".to_owned(), Ty::Int), dice.aggregate(&scope, "")]);
        }
        (outputs, clauses)
    }

    fn aggregate(&mut self, input: &Relation) -> Relation {
        let mut keys = input.columns[..self.dice.pick(&[0, 1, 1])].to_vec();
        let (outputs, clauses) = self.grouping(input, &mut keys, false);
        let filter = self.filter("WHERE", &input.scope(""));
        self.add("", &outputs, None, &format!("{}{filter}{clauses}", input.name))
    }

    /// Which late rows a session accepts cannot be stated in plain SQL; Flink's results cover that.
    fn window(&self, sessions: bool) -> Window {
        let dice = self.dice;
        let step = dice.pick(&[1000, 2000, 3000, 7000]);
        if sessions && dice.one_in(3) {
            return Window {
                function: "SESSION",
                step,
                size: step,
                offset: 0,
                keyed: dice.one_in(2),
            };
        }
        let function = dice.pick(&["TUMBLE", "HOP", "CUMULATE"]);
        let size = if function == "TUMBLE" { step } else { step * dice.between(1, 4) };
        Window { function, step, size, offset: dice.pick(&[0, 0, 500, -250]), keyed: false }
    }

    fn window_aggregate(
        &mut self,
        input: &Relation,
        window: Window,
        time: &str,
        lateness: i64,
    ) -> Relation {
        let mut keys = input.columns[..usize::from(window.keyed || self.dice.one_in(2))].to_vec();
        keys.extend(
            ["window_start", "window_end", "window_time"].map(|key| (key.to_owned(), Ty::Time)),
        );
        let (mut outputs, clauses) = self.grouping(input, &mut keys, window.function == "SESSION");
        outputs.retain(|output| output.0 != "window_time");
        let filter = self.filter("WHERE", &input.scope(""));
        // If the keys are the partition, the filter applies before sessions are formed.
        let mut input = input.clone();
        if keys.iter().all(|key| key.0.starts_with("window_") || window.keyed && key.0 == "k") {
            input.name = format!("«{0}¦(FROM {0}{filter})»", input.name);
        }
        let from = window.over(&input, time, Some(lateness)) + &filter + &clauses;
        self.add("", &outputs, Some("window_time"), &from)
    }

    fn top(&mut self, input: &Relation) -> Relation {
        let other = format!("PARTITION BY {} ", self.dice.pick(&input.columns).0);
        let partition = self.dice.pick(&["", "PARTITION BY k ", &other]);
        self.ranked(input.columns.clone(), partition, &input.name)
    }

    /// The first rows of each window, or all of them.
    fn window_top(&mut self, input: &Relation) -> Relation {
        let mut columns = input.columns.clone();
        columns.extend(BOUNDS.split(", ").map(|bound| (bound.to_owned(), Ty::Time)));
        let window = self.window(!self.late);
        if self.dice.one_in(3) {
            return self.add("", &columns, None, &window.over(input, "ts", None));
        }
        let partition = format!("PARTITION BY {BOUNDS}{} ", self.dice.pick(&["", ", k"]));
        self.ranked(columns, &partition, &window.over(input, "ts", Some(0)))
    }

    fn ranked(&mut self, mut columns: Vec<Typed>, partition: &str, from: &str) -> Relation {
        let from = format!(
            "(SELECT *, ROW_NUMBER() OVER ({partition}{}) AS rn FROM {from}) WHERE {}{}",
            self.dice.order(&columns),
            self.dice.pick(&[
                "rn = 1",
                "rn <= 2",
                "rn <= 3",
                "rn < 6",
                "4 >= rn",
                "rn BETWEEN 2 AND 4"
            ]),
            self.filter("AND", &columns),
        );
        columns.extend(self.dice.one_in(2).then(|| ("rn".to_owned(), Ty::Int)));
        self.add("", &columns, None, &from)
    }

    fn over(&mut self, input: &Relation, may_lead: bool) -> Relation {
        let dice = self.dice;
        // Rows of equal time are in the order of arrival, which DuckDB knows only for events.
        let by_rows = input.streams.len() == 1 && !dice.one_in(3);
        let partition = dice.pick(&["", "PARTITION BY k "]);
        let ties = dice.maybe(
            3,
            format!(", {}", &dice.order(&input.columns[..2.min(input.columns.len())])[9..]),
        );
        let order =
            format!(" OVER ({partition}ORDER BY ts{ties}{}", if by_rows { "«¦, pos»" } else { "" });
        let mut outputs = self.outputs(&input.columns, 0);
        if dice.one_in(5) {
            let rank = |name| (format!("{name}() OVER ({partition}ORDER BY ts{ties})"), Ty::Int);
            outputs.extend(["RANK", "DENSE_RANK"].map(rank));
        } else if by_rows && dice.one_in(2) {
            for _ in 0..dice.between(1, 3) {
                let (value, ty) = dice.any(&input.columns, 1);
                let function = if may_lead { dice.pick(&["LAG", "LEAD", "LEAD"]) } else { "LAG" };
                let default = if ty == Ty::Decimal { "1".to_owned() } else { dice.column(&[], ty) };
                let rest = dice.pick(&[String::new(), ", 3".to_owned(), format!(", 2, {default}")]);
                outputs.push((format!("{function}({value}{rest}){order})"), ty));
            }
            outputs.extend(dice.one_in(3).then(|| (format!("ROW_NUMBER(){order})"), Ty::Int)));
        } else {
            let length = dice.between(1, 5);
            let (unit, start) = if by_rows {
                ("ROWS", (length - 1).to_string())
            } else {
                ("RANGE", interval(length * 1000))
            };
            let start = dice.pick(&["UNBOUNDED", &start, &start]);
            let start = if by_rows || ties.is_empty() { start } else { "UNBOUNDED" };
            let over = format!("{order} {unit} BETWEEN {start} PRECEDING AND CURRENT ROW)");
            outputs.extend((0..dice.between(1, 3)).map(|_| dice.aggregate(&input.columns, &over)));
            outputs.extend(
                (by_rows && dice.one_in(2)).then(|| dice.ordered(&input.columns, "", &over)),
            );
        }
        self.add("", &outputs, (!may_lead).then_some("ts"), &input.without_late())
    }

    /// Whether DuckDB knows the relation's watermark, or does not need it.
    fn has_marks(&self, input: &Relation) -> bool {
        !self.late || !input.streams.is_empty()
    }

    fn may_join(&mut self) -> bool {
        self.joins += 1;
        self.joins <= 2
    }

    fn join_kind(&self) -> &'static str {
        self.dice.pick(&["INNER", "LEFT", "RIGHT", "FULL"])
    }

    /// Completes a join of `l` and `r`, whose text ends within its ON clause.
    fn joined(
        &mut self,
        left: &Relation,
        right: &Relation,
        time: Option<&str>,
        from: &str,
    ) -> Relation {
        let sides = [("l.", left), ("r.", right)]
            .map(|(alias, side)| Relation { timed: false, ..side.clone() }.scope(alias));
        let scope = sides.concat();
        let part = || self.dice.pick(&[&scope, &sides[0], &sides[1]]);
        let from = format!("{from}{}{}", self.filter("AND", part()), self.filter("WHERE", part()));
        let mut outputs = self.outputs(&scope, 1);
        outputs.push(self.dice.pick(&sides[1]));
        self.add("", &outputs, time, &from)
    }

    fn join(&mut self, left: &Relation, depth: i64) -> Relation {
        let right = if self.joins == 1 && depth < 3 && self.dice.one_in(4) {
            left.clone()
        } else {
            self.relation(depth / 2)
        };
        let numbers = right
            .columns
            .iter()
            .filter(|column| matches!(column.1, Ty::Int | Ty::Decimal | Ty::Double));
        let mixed = format!("l.k = r.{}", self.dice.pick(&numbers.collect::<Vec<_>>()).0);
        let text = |side: &Relation, alias| self.dice.column(&side.scope(alias), Ty::String);
        let two = format!("l.k / 2 = r.k / 2 AND {} = {}", text(left, "l."), text(&right, "r."));
        let on = self.dice.pick(&[
            "l.k = r.k",
            "r.k = l.k",
            "l.k + 1 = r.k",
            "l.k > r.k + 2",
            &mixed,
            &two,
        ]);
        let from = format!("{} l {} JOIN {} r ON {on}", left.name, self.join_kind(), right.name);
        self.joined(left, &right, None, &from)
    }

    fn interval_join(&mut self, left: &Relation, kind: &str) -> Relation {
        let dice = self.dice;
        let right = self.timed(dice.pick(&[0, 0, 1]));
        let lower = dice.between(-5, 2);
        let [lower, upper] = [lower, lower + dice.between(2, 7)].map(|seconds| {
            format!(
                "l.ts {} {}",
                if seconds < 0 { '-' } else { '+' },
                interval(seconds.abs() * 1000)
            )
        });
        let bounds = [
            format!("r.ts BETWEEN {lower} AND {upper}"),
            format!("{lower} < r.ts AND r.ts < {upper}"),
        ];
        let from = format!(
            "{} l {kind} JOIN {} r ON l.k = r.k AND {}",
            left.without_late(),
            right.without_late(),
            dice.pick(&bounds)
        );
        self.joined(left, &right, (kind == "INNER").then(|| dice.pick(&["l.ts", "r.ts"])), &from)
    }

    fn window_join(&mut self, mut left: Relation) -> Relation {
        let mut right = self.timed(0);
        if self.late {
            // The smaller watermark of both inputs closes a window.
            left.streams.extend(&right.streams);
            right.streams.clone_from(&left.streams);
        }
        let left = &left;
        let window = self.window(false);
        let from = format!(
            "(SELECT * FROM {}) l {} JOIN (SELECT * FROM {}) r \
             ON l.window_start = r.window_start AND l.window_end = r.window_end AND l.k = r.k",
            window.over(left, "ts", Some(0)),
            self.join_kind(),
            window.over(&right, "ts", Some(0)),
        );
        self.joined(left, &right, None, &from)
    }

    fn temporal_join(&mut self, left: &Relation, time: &str) -> Relation {
        let order = if time == "pt" { "pos" } else { time };
        let from = format!(
            "{} l {} JOIN «versions FOR SYSTEM_TIME AS OF l.{time}¦(
             SELECT *, lead({order}) OVER (PARTITION BY k ORDER BY {order}, pos) AS replaced FROM versions)» \
             AS r ON l.k = r.k«¦ AND r.{order} <= l.{order} AND (l.{order} < r.replaced) IS NOT FALSE»",
            left.without_late(),
            self.dice.pick(&["INNER", "LEFT"]),
        );
        self.joined(left, &Relation::source("versions", &[]), Some("l.ts"), &from)
    }
}

fn list(columns: &[Typed]) -> String {
    columns.iter().map(|column| column.0.as_str()).collect::<Vec<_>>().join(", ")
}
