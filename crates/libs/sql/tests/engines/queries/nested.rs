//! Generates subqueries, set operations, grouping sets, UNNEST, and OVER in any order.

use super::{BOUNDS, Generator, Relation, list};
use crate::events::interval;
use crate::expressions::{Ty, Typed};

impl Generator<'_> {
    pub(super) fn nested(&mut self, depth: i64) -> Relation {
        let choice = self.dice.between(0, 15);
        if choice < 3 {
            let input = self.timed(depth - 1);
            return match choice {
                0 => self.window_analytic(&input),
                _ if self.has_marks(&input) && self.may_join() => self.timed_test(input),
                _ => self.over(&input, false),
            };
        }
        let input = self.relation(depth - 1);
        match choice {
            3..=6 if self.may_join() => self.subquery(&input, depth),
            7 | 8 if self.may_join() => self.lateral(&input, depth),
            9 => self.set_operation(&input, depth),
            10 => self.unnest(&input),
            // A change can change all rows, as in a join.
            11 | 12 if self.may_join() => self.ranks(&input),
            11..=14 => self.frames(&input),
            _ => self.plain_windows(&input),
        }
    }

    /// The list after GROUP BY, sometimes with sets. A window's columns are in each of them.
    pub(super) fn sets(&self, keys: &[Typed], outputs: &mut Vec<Typed>, sessions: bool) -> String {
        let dice = self.dice;
        let (bounds, free): (Vec<_>, Vec<_>) =
            keys.iter().cloned().partition(|key| key.0.starts_with("window_"));
        // Sessions would be formed differently, and the dialects differ about a repeated key.
        if free.is_empty() || free.len() == 2 && free[0] == free[1] || sessions || !dice.one_in(3) {
            return list(keys);
        }
        let (first, all) = (&free[0].0, list(&free));
        outputs.push((format!("GROUPING({all})"), Ty::Int));
        let sets = dice.pick(&[
            format!("ROLLUP ({all})"),
            format!("CUBE ({all})"),
            format!("GROUPING SETS (({all}), {first}, ())"),
            format!("GROUPING SETS ((), ROLLUP ({all}))"),
        ]);
        bounds.iter().map(|key| key.0.clone()).chain([sets]).collect::<Vec<_>>().join(", ")
    }

    /// A condition between the columns of `o` and `i`.
    fn correlation(&self, outer: &[Typed], inner: &[Typed]) -> String {
        let dice = self.dice;
        let text = |scope| dice.column(scope, Ty::String);
        dice.pick(&[
            "TRUE".to_owned(),
            "i.k = o.k".to_owned(),
            "o.k + 1 = i.k * 2".to_owned(),
            format!("i.k = o.k AND {}", dice.condition(inner)),
            format!("i.k / 2 = o.k / 2 AND {} = {}", text(inner), text(outer)),
            "i.k > o.k".to_owned(),
            "(i.k = o.k OR o.k IS NULL)".to_owned(),
            format!("i.k = o.k AND {}", dice.condition(&[outer, inner].concat())),
        ])
    }

    fn subquery(&mut self, input: &Relation, depth: i64) -> Relation {
        let dice = self.dice;
        let other = self.relation(depth / 2);
        let outer =
            if dice.one_in(5) { input.scope("o.")[..1].to_vec() } else { input.scope("o.") };
        let inner = other.scope("i.");
        let from = format!("FROM {} i WHERE {}", other.name, self.correlation(&outer, &inner));
        let (column, ty) = dice.pick(&inner);
        let value = dice.column(&outer, ty);
        let not = dice.pick(&["", "NOT "]);
        let test = |text| (text, Ty::Bool);
        let (expr, ty) = match dice.between(0, 10) {
            0 | 1 => test(format!("({not}EXISTS (SELECT * {from}))")),
            2 | 3 => test(format!("({value} {not}IN (SELECT {column} {from}))")),
            4 => {
                let operator =
                    dice.pick(&["= ANY", "<> ALL", "> ALL", "<= ALL", "< SOME", ">= ANY"]);
                test(format!("({value} {operator} (SELECT {column} {from}))"))
            }
            5 => test(format!(
                "({not}EXISTS (SELECT 1 {from} GROUP BY {column} HAVING COUNT(*) > 1))"
            )),
            6 => {
                let innermost = format!(
                    "SELECT 1 FROM {} j WHERE j.k = i.k + 1 AND j.k <> o.k + 1",
                    other.name
                );
                test(format!("({not}EXISTS (SELECT 1 {from} AND EXISTS ({innermost})))"))
            }
            7 => (
                format!("(SELECT {column} {from} {} LIMIT 1)", dice.order(&[(column.clone(), ty)])),
                ty,
            ),
            8 => {
                let counts = format!("(SELECT k, COUNT(*) AS c FROM {} GROUP BY k)", other.name);
                (
                    format!(
                        "(SELECT c + {} FROM {counts} i WHERE i.k = o.k)",
                        dice.pick(&["1", "o.k"])
                    ),
                    Ty::Int,
                )
            }
            _ => {
                let (call, ty) = dice.aggregate(&inner, "");
                (format!("(SELECT {call} {from})"), ty)
            }
        };
        let condition = if ty == Ty::Bool {
            expr.clone()
        } else {
            format!("{expr} <> {}", dice.column(&outer, ty))
        };
        let mut outputs = self.outputs(&outer, 0);
        // With the key as the only outer column, the subquery can follow a GROUP BY.
        let (group, keyword) =
            if outer.len() == 1 { (" GROUP BY o.k", "HAVING") } else { ("", "WHERE") };
        let mut from = format!("{} o{group}", input.name);
        if dice.one_in(2) {
            outputs.push((expr, ty));
        } else {
            from += &format!(" {keyword} {condition}{}", dice.maybe(4, " OR o.k = 1".to_owned()));
        }
        self.add("", &outputs, None, &from)
    }

    /// IN or EXISTS within a window or an interval.
    fn timed_test(&mut self, mut left: Relation) -> Relation {
        let dice = self.dice;
        let mut right = self.timed(0);
        let (outer, inner, bounds) = if dice.one_in(2) {
            let bounds =
                format!("i.ts BETWEEN o.ts - {} AND o.ts + {}", interval(1000), interval(2000));
            (left.without_late(), right.without_late(), bounds)
        } else {
            if self.late {
                left.streams.extend(&right.streams);
                right.streams.clone_from(&left.streams);
            }
            let window = self.window(false);
            let [outer, inner] = [&left, &right]
                .map(|side| format!("(SELECT * FROM {})", window.over(side, "ts", Some(0))));
            (
                outer,
                inner,
                "i.window_start = o.window_start AND i.window_end = o.window_end".to_owned(),
            )
        };
        let test = dice.pick(&[
            format!("EXISTS (SELECT * FROM {inner} i WHERE i.k = o.k AND {bounds})"),
            format!(
                "NOT EXISTS (SELECT * FROM {inner} i WHERE i.k = o.k AND i.n > o.k AND {bounds})"
            ),
            format!("(o.k IN (SELECT i.k FROM {inner} i WHERE {bounds}))"),
        ]);
        let mut outputs = self.outputs(&left.scope("o."), 0);
        let filter = dice.maybe(2, format!(" WHERE {test}"));
        outputs.extend(filter.is_empty().then_some((test, Ty::Bool)));
        self.add("", &outputs, None, &format!("{outer} o{filter}"))
    }

    fn lateral(&mut self, input: &Relation, depth: i64) -> Relation {
        let dice = self.dice;
        let other = self.relation(depth / 2);
        let (outer, inner) = (input.scope("o."), other.scope("i."));
        let from = format!("FROM {} i WHERE {}", other.name, self.correlation(&outer, &inner));
        let (value, mut ty) = if dice.one_in(3) {
            dice.any(&[&outer[..], &inner].concat(), 1)
        } else {
            dice.pick(&inner)
        };
        let query = match dice.between(0, 4) {
            0 => format!("SELECT {value} AS x {from}"),
            1 => format!("SELECT DISTINCT {value} AS x {from}"),
            2 => format!(
                "SELECT {value} AS x {from} ORDER BY x DESC LIMIT 2 OFFSET {}",
                dice.between(0, 1)
            ),
            3 => {
                ty = Ty::Int;
                format!("SELECT RANK() OVER (ORDER BY i.k) AS x {from}")
            }
            _ => {
                let call;
                (call, ty) = dice.aggregate(&inner, "");
                format!(
                    "SELECT {call} AS x {from}{}",
                    dice.pick(&["", " GROUP BY i.k", " HAVING COUNT(*) < 5"])
                )
            }
        };
        let mut outputs = self.outputs(&outer, 0);
        outputs.push(("l.x".to_owned(), ty));
        let kind = dice.pick(&["INNER", "LEFT"]);
        self.add(
            "",
            &outputs,
            None,
            &format!("{} o {kind} JOIN LATERAL ({query}) l ON TRUE", input.name),
        )
    }

    fn set_operation(&mut self, input: &Relation, depth: i64) -> Relation {
        let dice = self.dice;
        let other = self.relation(depth / 2);
        let mut outputs = input.columns[..1].to_vec();
        outputs.extend(dice.one_in(2).then(|| dice.pick(&input.columns)));
        let operators =
            ["INTERSECT", "INTERSECT ALL", "EXCEPT", "EXCEPT ALL", "EXCEPT ALL", "UNION"];
        let mut from = input.name.clone();
        for side in [&other, input].into_iter().take(dice.between(1, 2) as usize) {
            let second =
                outputs.get(1).map(|output| format!(", {}", dice.column(&side.columns, output.1)));
            let filter = dice.maybe(2, format!(" WHERE k <> {}", dice.between(0, 4)));
            let operator = dice.pick(&operators);
            from += &format!(
                " {operator} SELECT k{} FROM {}{filter}",
                second.unwrap_or_default(),
                side.name
            );
        }
        self.add("", &outputs, None, &from)
    }

    pub(super) fn unnest(&mut self, input: &Relation) -> Relation {
        let dice = self.dice;
        let (first, ty) = dice.pick(&input.columns);
        let array = format!(
            "CASE WHEN k > 1 THEN ARRAY[{first}, {}] WHEN k = 1 THEN ARRAY[{first}] END",
            dice.column(&input.columns, ty)
        );
        let mut scope = input.columns.clone();
        scope.extend([("x".to_owned(), ty), ("place".to_owned(), Ty::Int)]);
        let from = format!(
            "{} {} JOIN UNNEST({array}) WITH ORDINALITY AS u(x, place) ON TRUE{}",
            input.name,
            dice.pick(&["INNER", "LEFT"]),
            self.filter("WHERE", &scope)
        );
        let mut outputs = self.outputs(&scope, 1);
        outputs.push(scope[input.columns.len()].clone());
        self.add("", &outputs, input.timed.then_some("ts"), &from)
    }

    /// Ranks, which a continuous query may have in any order.
    fn ranks(&mut self, input: &Relation) -> Relation {
        let dice = self.dice;
        let partition = dice.pick(&["", "PARTITION BY k "]);
        let over = format!("OVER ({partition}{})", dice.order(&[dice.pick(&input.columns)]));
        let mut outputs = input.columns.clone();
        if dice.one_in(2) {
            let name = dice.pick(&["RANK", "DENSE_RANK"]);
            let limit = dice.pick(&["rn = 1", "rn <= 3", "rn = 2", "rn < 9"]);
            outputs.push(("rn".to_owned(), Ty::Int));
            let from =
                format!("(SELECT *, {name}() {over} AS rn FROM {}) WHERE {limit}", input.name);
            return self.add("", &outputs, None, &from);
        }
        let share = |name| (format!("(FLOOR({name}() {over} * 64) / 64)"), Ty::Double);
        let tiles = format!(
            "NTILE({}) OVER ({partition}{})",
            dice.pick(&[1, 3, 4, 50]),
            dice.order(&input.columns)
        );
        let calls = [
            share("PERCENT_RANK"),
            share("CUME_DIST"),
            (tiles, Ty::Int),
            (format!("RANK() {over}"), Ty::Int),
        ];
        outputs.extend((0..dice.between(1, 3)).map(|_| dice.pick(&calls)));
        self.add("", &outputs, None, &input.name)
    }

    /// Calls with any frame. Rows that tie in an order by all columns are equal.
    fn framed(&self, columns: &[Typed], partition: &str) -> Vec<Typed> {
        let dice = self.dice;
        let (key, ty) = dice.pick(columns);
        let (unit, order) = match dice.between(0, 4) {
            0 | 1 => ("ROWS", dice.order(columns)),
            2 => ("GROUPS", dice.order(&[(key, ty)])),
            3 if matches!(ty, Ty::Int | Ty::Decimal | Ty::Double) => {
                ("RANGE", dice.order(&[(key, ty)]))
            }
            _ => return vec![dice.aggregate(columns, &format!(" OVER ({partition})"))],
        };
        let bounds =
            ["UNBOUNDED PRECEDING", "3 PRECEDING", "1 PRECEDING", "CURRENT ROW", "2 FOLLOWING"];
        let start = dice.between(0, 4) as usize;
        let end =
            dice.pick(&[&bounds[start.max(1)..], &["4 FOLLOWING", "UNBOUNDED FOLLOWING"]].concat());
        let over =
            format!(" OVER ({partition} {order} {unit} BETWEEN {} AND {end})", bounds[start]);
        let mut calls: Vec<_> =
            (0..dice.between(1, 2)).map(|_| dice.aggregate(columns, &over)).collect();
        if unit == "ROWS" {
            let (value, ty) = dice.pick(columns);
            let over = format!(" OVER ({partition} {order})");
            calls = dice.pick(&[
                calls,
                vec![(format!("LAG({value}, 2){over}"), ty), (format!("LEAD({value}){over}"), ty)],
                vec![(format!("ROW_NUMBER(){over}"), Ty::Int)],
                vec![dice.ordered(
                    columns,
                    "",
                    &format!(
                        " OVER ({partition} {order} ROWS BETWEEN 2 PRECEDING AND 1 FOLLOWING)"
                    ),
                )],
            ]);
        }
        calls
    }

    fn frames(&mut self, input: &Relation) -> Relation {
        self.must_end = true;
        let calls = self.framed(&input.columns, self.dice.pick(&["", "PARTITION BY k"]));
        self.add("", &[input.columns.clone(), calls].concat(), None, &input.name)
    }

    fn window_analytic(&mut self, input: &Relation) -> Relation {
        let calls = self.framed(&input.columns, &format!("PARTITION BY {BOUNDS}"));
        let from = self.window(false).over(input, "ts", Some(0));
        self.add("", &[input.columns.clone(), calls].concat(), None, &from)
    }

    /// Windows over a timestamp without a watermark, also of rows that update.
    fn plain_windows(&mut self, input: &Relation) -> Relation {
        self.must_end = true;
        let time = format!(
            "(TIMESTAMP '2024-03-01 00:00:00' + MOD({}, 20) * INTERVAL '1' SECOND)",
            self.dice.column(&input.columns, Ty::Int)
        );
        let plain = self.add("", &input.columns, Some(&time), &input.name);
        let known = Relation {
            name: format!("«{0}¦(FROM {0} WHERE ts IS NOT NULL)»", plain.name),
            ..plain
        };
        let result = self.window_aggregate(&known, self.window(true), "ts", 0);
        Relation { timed: false, ..result }
    }
}
