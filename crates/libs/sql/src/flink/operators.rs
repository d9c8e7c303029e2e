//! Translates each operator of a plan into a view, or refuses it.

use super::scalar::{
    Result, Untranslatable, column_type, expression, interval, is_nested, name, refuse,
};
use super::tables::{Script, View};
use super::{replay, upserts};
use crate::expr::Expr;
use crate::plan::{Aggregation, Call, Plan, SortKey, Step, Timing, Window};
use crate::query::Query;
use crate::rewrite::build::WINDOW_COLUMNS;
use crate::value::Type;

const SETTINGS: &str = "SET 'execution.runtime-mode' = 'streaming';
SET 'execution.checkpointing.interval' = '10 s';
SET 'table.local-time-zone' = 'UTC';\n\n";

const ALWAYS_EMIT: &str = "-- With a lifetime of the state, an aggregate also repeats an unchanged result, which a recovery needs.
SET 'table.exec.state.ttl' = '365000 d';\n\n";

const UNCHECKED: &str = "it is not known to give the same rows there; move this query by hand";

impl Query {
    /// A script for Flink 2.2 that computes the same rows from the same events, unless one is late
    /// or makes this query fail. It writes them to the stream `sink`, at least once, or else ends
    /// with a SELECT. Each of its tables gets `options`, which must have `properties.bootstrap.servers`.
    ///
    /// # Errors
    /// If Flink lacks a part of the query, or is not known to compute it in the same way.
    pub fn to_flink(
        &self,
        sink: Option<&str>,
        options: &[(String, String)],
    ) -> std::result::Result<String, Untranslatable> {
        if self.table.as_ref().is_some_and(|table| {
            !table.order.is_empty() || table.limit.is_some() || table.offset > 0
        }) {
            return refuse(
                "ORDER BY or LIMIT of a final result",
                "a streaming job of Flink does not sort it",
            );
        }
        if self.since.is_some() {
            return refuse(
                "SINCE",
                "leave it out, and set the table's 'scan.startup.mode' by hand",
            );
        }
        if self.has_subquery {
            return refuse("a subquery in an expression, or LATERAL,", UNCHECKED);
        }
        let has = |test: fn(&Step) -> bool| self.plan.operators().any(|node| test(&node.step));
        let key = if sink.is_some() { self.upsert_key()? } else { None };
        let timed = has(|step| {
            matches!(
                step,
                Step::Windows { .. }
                    | Step::WindowAggregate { .. }
                    | Step::Join { timing: Timing::Interval { .. }, .. }
            )
        });
        let bounded = !self.is_continuous();
        let mut script =
            Script { text: SETTINGS.into(), options, bounded, timed, ..Script::default() };
        if key.is_some() && replay::aggregates_updates(&self.plan) {
            script.text += ALWAYS_EMIT;
        }
        let result = translate(&self.plan, &mut script, &mut Vec::new())?;
        if let Some((stream, key)) = sink.zip(key) {
            replay::check_key(&self.plan, &self.columns, key)?;
            script.upsert_sink(stream, &self.columns, key, &result)?;
        } else if let Some(stream) = sink {
            script.sink(stream, &self.columns, &result)?;
        } else {
            // The cast also ends time attributes, of which a result may have only one.
            let items = self.columns.iter().zip(&result.columns).map(|(column, item)| {
                Ok(format!(
                    "CAST({item} AS {}) AS {}",
                    column_type(&column.ty)?,
                    name(&column.name)
                ))
            });
            let items = items.collect::<Result<Vec<_>>>()?.join(", ");
            script.text += &format!("SELECT {items}\nFROM {};", result.name);
        }
        Ok(script.text)
    }

    /// Whether the script of [`Query::to_flink`] writes its sink by key, so that it should be compacted.
    pub fn writes_upserts_on_flink(&self) -> bool {
        // Flink takes these for updates, even if they only insert.
        let groups =
            |plan: &Plan| matches!(plan.step, Step::Aggregate { .. } | Step::SetOperation { .. });
        self.is_materialized || self.plan.updating || self.plan.operators().any(groups)
    }

    /// The statements for Quorate that give those upserts, from `stream`, to the readers of a materialized
    /// view. They replace the view if it exists.
    pub fn to_view_of_flink(&self, view: &str, stream: &str) -> String {
        upserts::reader(view, stream, &self.columns, self.key().unwrap_or_default())
    }

    fn upsert_key(&self) -> Result<Option<&[usize]>> {
        match self.key() {
            _ if !self.writes_upserts_on_flink() => Ok(None),
            Some([]) => refuse(
                "a result with at most one row",
                "Flink's upserts need a key; add a constant to GROUP BY",
            ),
            Some(key) => Ok(Some(key)),
            None => refuse(
                "a view, or a result that updates, without a visible key",
                "Flink writes each row under its key; select the columns that identify it, or declare a PRIMARY KEY",
            ),
        }
    }
}

/// `known` has the operators that already have a view.
fn translate<'p>(
    plan: &'p Plan,
    script: &mut Script<'_>,
    known: &mut Vec<(&'p Plan, View)>,
) -> Result<View> {
    if let Some((_, view)) = known.iter().find(|(other, _)| *other == plan) {
        return Ok(view.clone());
    }
    // Before its input, which would be refused for the array.
    if matches!(plan.step, Step::Unnest { .. }) {
        return refuse("UNNEST, GROUPING SETS, ROLLUP or CUBE", UNCHECKED);
    }
    let mut inputs = Vec::new();
    for input in &plan.inputs {
        inputs.push(translate(input, script, known)?);
    }
    let view = operator(plan, &inputs, script)?;
    known.push((plan, view.clone()));
    Ok(view)
}

fn operator(plan: &Plan, inputs: &[View], script: &mut Script<'_>) -> Result<View> {
    let (label, items, rest) = match (&plan.step, inputs) {
        (Step::Scan { source, used }, _) => return script.source(source, &plan.columns, used),
        (Step::Upsert { key, .. }, [input]) => {
            return Ok(script.current_rows(input, &plan.columns, key));
        }
        (Step::Filter(condition), [input]) => {
            check_row_number(condition, &plan.inputs[0])?;
            let condition = expression(condition, &input.columns)?;
            let query = format!("SELECT * FROM {} WHERE {condition}", input.name);
            return Ok(View {
                name: script.define("filtered", &query),
                columns: input.columns.clone(),
            });
        }
        (Step::Project(exprs), [input]) => {
            let items = exprs.iter().map(|expr| expression(expr, &input.columns));
            let items = items.collect::<Result<Vec<_>>>()?;
            if exprs.iter().all(|expr| expr.as_column().is_some()) {
                return Ok(View { name: input.name.clone(), columns: items });
            }
            ("computed", items, format!("FROM {}", input.name))
        }
        (Step::Union, [first, others @ ..]) => {
            let mut rest = format!("FROM {}", first.name);
            for View { name, columns } in others {
                let list = if columns.is_empty() { "1".into() } else { columns.join(", ") };
                rest += &format!("\nUNION ALL SELECT {list} FROM {name}");
            }
            ("united", first.columns.clone(), rest)
        }
        (Step::Windows { window: Window::Session { .. }, .. }, _) => {
            return refuse(
                "SESSION",
                "Flink agrees only if it is grouped by its bounds and its partition",
            );
        }
        (Step::Windows { time, window, .. }, [input]) => {
            let items = [input.columns.clone(), WINDOW_COLUMNS.map(String::from).to_vec()].concat();
            ("windows", items, windows(input, *time, *window, &[]))
        }
        (Step::WindowAggregate { keys, calls, .. } | Step::Aggregate { keys, calls }, [input]) => {
            let (items, rest) = group(plan, input, keys, calls)?;
            ("grouped", items, rest)
        }
        (Step::TopN { partition, order, limit, window_end, .. }, [input]) => {
            let numbered = numbered(plan, input, partition, order)?;
            let items = [input.columns.clone(), vec!["`#`".into()]].concat();
            // Flink takes the range from 1 to 1 for a deduplication, and never retracts its rows.
            let range = if *limit == 1 && window_end.is_none() { "BETWEEN 0 AND" } else { "<=" };
            ("ranked", items, format!("FROM ({numbered})\nWHERE `#` {range} {limit}"))
        }
        (Step::SetOperation { except, all }, [left, right]) => {
            let [first, second] =
                [left, right].map(|side| compared(plan, &side.columns, 0..plan.columns.len()));
            let operator = if *except { "EXCEPT" } else { "INTERSECT" };
            let all = if *all { " ALL" } else { "" };
            let second = format!("SELECT {} FROM {}", second?.join(", "), right.name);
            ("combined", first?, format!("FROM {}\n{operator}{all} {second}", left.name))
        }
        (Step::Join { kind, keys, condition, timing }, [left, right]) => {
            let sides = [("l", left), ("r", right)].into_iter();
            let items: Vec<_> = sides
                .flat_map(|(side, view)| {
                    view.columns.iter().map(move |column| format!("{side}.{column}"))
                })
                .collect();
            let on = conditions(plan, &items, keys, condition.as_ref(), *timing)?.join("\n  AND ");
            let kind = format!("{kind:?}").to_uppercase();
            ("joined", items, format!("FROM {} l {kind} JOIN {} r\nON {on}", left.name, right.name))
        }
        (step, _) => return refuse_step(step),
    };
    Ok(script.view(label, &plan.columns, &items, &rest))
}

/// Explains why a step has no translation.
fn refuse_step(step: &Step) -> Result<View> {
    match step {
        Step::View(view) => refuse(
            format!("the materialized view `{}`", view.name),
            "Kafka's protocol does not serve its rows; write its query in place of its name",
        ),
        Step::Analytic { .. } => refuse(
            "OVER in another order than time, or with this function or frame,",
            "a streaming job of Flink has only the top-N with ROW_NUMBER",
        ),
        Step::Settle { .. } => refuse("a window over a plain timestamp", "Flink needs a WATERMARK"),
        Step::Stamp(_) | Step::Slide(..) => refuse(
            "CURRENT_TIMESTAMP, NOW() or CURRENT_WATERMARK",
            "in Flink it depends on the clock of a machine; use event time",
        ),
        Step::Over { .. } => refuse(
            "OVER, or an order by time alone,",
            "Flink drops other rows as late, and orders rows with equal times differently",
        ),
        Step::LocalTime { .. } => refuse(
            "ZONE of a window",
            "Flink has one zone for a whole job; set 'table.local-time-zone' by hand",
        ),
        Step::Match(_) => refuse(
            "MATCH_RECOGNIZE",
            "Flink's greedy quantifiers give no rows back, and it drops other rows as late",
        ),
        Step::LogTime => refuse(
            "PROCTIME()",
            "in Flink it is the clock of a machine, not log time; use event time",
        ),
        _ => refuse("VALUES, or a SELECT without FROM,", "only sources are translated"),
    }
}

/// Flink merges a filter into the top-N below it, which must then have a range of numbers.
fn check_row_number(condition: &Expr, below: &Plan) -> Result<()> {
    if !matches!(below.step, Step::TopN { numbered: true, .. }) {
        return Ok(());
    }
    let number = below.columns.len() - 1;
    let bounds = |a: &Expr, b: &Expr| a.as_column() == Some(number) && b.as_integer().is_some();
    for part in condition.clone().conjuncts() {
        let is_bound = part.as_binary().is_some_and(|(sign, a, b)| {
            matches!(sign, "<" | "<=" | "=" | ">=" | ">") && (bounds(a, b) || bounds(b, a))
        });
        if !is_bound && part.reads().any(|column| column == number) {
            return refuse(
                "this condition on ROW_NUMBER()",
                "Flink rejects it or keeps replaced rows; compare the number with a constant by <, <=, =, >= or >",
            );
        }
    }
    Ok(())
}

/// The SQL of columns by which rows are grouped, sorted or joined.
fn compared(
    plan: &Plan,
    input: &[String],
    keys: impl Iterator<Item = usize>,
) -> Result<Vec<String>> {
    keys.map(|key| {
        if is_nested(&plan.columns[key].ty) {
            let construct = format!("the key `{}`", plan.columns[key].name);
            return refuse(construct, "Flink compares an ARRAY or ROW differently; use its parts");
        }
        Ok(input[key].clone())
    })
    .collect()
}

fn windows(input: &View, time: usize, window: Window, partition: &[String]) -> String {
    let (function, mut sizes, offset) = match window {
        Window::Tumble { size, offset } => ("TUMBLE", vec![size], offset % size),
        Window::Hop { slide, size, offset } => ("HOP", vec![slide, size], offset % slide),
        Window::Cumulate { step, size, offset } => ("CUMULATE", vec![step, size], offset % size),
        Window::Session { gap } => ("SESSION", vec![gap], 0),
    };
    sizes.extend((offset != 0).then_some(offset));
    let sizes = sizes.into_iter().map(interval).collect::<Vec<_>>().join(", ");
    let mut table = input.name.clone();
    if matches!(window, Window::Session { .. }) && !partition.is_empty() {
        table += &format!(" PARTITION BY ({})", partition.join(", "));
    }
    format!("FROM TABLE({function}(TABLE {table}, DESCRIPTOR({}), {sizes}))", input.columns[time])
}

/// The select list of an aggregation, and what follows it.
fn group(
    plan: &Plan,
    input: &View,
    keys: &[usize],
    calls: &[Call],
) -> Result<(Vec<String>, String)> {
    let below = &plan.inputs[0];
    let mut keys = compared(below, &input.columns, keys.iter().copied())?;
    let mut items = keys.clone();
    for call in calls {
        use Aggregation::{Avg, Count, Max, Min, Sum};
        let function = call.function.name();
        if !matches!(call.function, Count | Sum | Avg | Min | Max) {
            let reason =
                "its value in Flink may depend on the order of the rows, or be rounded differently";
            let texts = matches!(call.function, Aggregation::Array { .. });
            let name = if texts { "ARRAY_AGG, LISTAGG or a JSON aggregate" } else { function };
            return refuse(name, reason);
        }
        if matches!(call.ty, Type::Float | Type::Double) && matches!(call.function, Sum | Avg) {
            let reason = "its rounding depends on the order of the rows; use a DECIMAL";
            return refuse(format!("{function} of a {}", call.ty), reason);
        }
        let argument = compared(below, &input.columns, call.argument.into_iter())?.pop();
        let distinct = if call.distinct { "DISTINCT " } else { "" };
        let filter = call.filter.map(|index| format!(" FILTER (WHERE {})", input.columns[index]));
        let argument = argument.as_deref().unwrap_or("*");
        items.push(format!("{function}({distinct}{argument}){}", filter.unwrap_or_default()));
    }
    let from = match plan.step {
        Step::WindowAggregate { time, .. } if !below.roles()[time].is_event_time() => {
            return refuse(
                "GROUP BY of windows that were already aggregated, joined, ranked or filtered by their bounds",
                "Flink may update such a result; aggregate first, or apply a window function to window_time",
            );
        }
        Step::WindowAggregate { window: Window::Hop { slide, size, .. }, .. }
            if size % slide != 0 =>
        {
            return refuse(
                "HOP",
                "Flink aggregates it only if the size is a multiple of the slide",
            );
        }
        // FLINK-36664: Flink flushes its buffer of rows at the bounds that have no offset.
        Step::WindowAggregate {
            window:
                Window::Tumble { size: step, offset }
                | Window::Hop { slide: step, offset, .. }
                | Window::Cumulate { step, offset, .. },
            ..
        } if offset % step != 0 => {
            return refuse(
                "GROUP BY or DISTINCT of windows with an offset",
                "Flink loses some of their rows; shift the time in a computed column of the source",
            );
        }
        Step::WindowAggregate { time, window, .. } => {
            let from = windows(input, time, window, &keys);
            keys.extend(WINDOW_COLUMNS.map(String::from));
            items.extend(WINDOW_COLUMNS.map(String::from));
            from
        }
        _ if keys.is_empty() => {
            return refuse(
                "an aggregate without GROUP BY",
                "in Flink it has no row while its input is empty",
            );
        }
        _ => format!("FROM {}", input.name),
    };
    Ok((items, format!("{from}\nGROUP BY {}", keys.join(", "))))
}

/// The input of a top-N with the number of each row.
fn numbered(plan: &Plan, input: &View, partition: &[usize], order: &[SortKey]) -> Result<String> {
    let below = &plan.inputs[0];
    let partition = compared(below, &input.columns, partition.iter().copied())?;
    let sorted = compared(below, &input.columns, order.iter().map(|key| key.column))?;
    let by_window = matches!(plan.step, Step::TopN { window_end: Some(_), .. });
    let free = input.columns.iter().zip(below.roles()).position(|(column, role)| {
        !(partition.contains(column) || sorted.contains(column) || by_window && role.is_window())
    });
    if free.is_some() || order.is_empty() {
        let column = free.map_or("any column".into(), |index| name(&below.columns[index].name));
        return refuse(
            format!("a top-N or LIMIT that does not sort by {column}"),
            "Flink may choose another of several equal rows; add all selected columns to ORDER BY",
        );
    }
    let keys = order.iter().zip(sorted).map(|(key, column)| {
        let direction = if key.descending { "DESC" } else { "ASC" };
        format!("{column} {direction} NULLS {}", if key.nulls_first { "FIRST" } else { "LAST" })
    });
    let mut over = format!("ORDER BY {}", keys.collect::<Vec<_>>().join(", "));
    if !partition.is_empty() {
        over = format!("PARTITION BY {} {over}", partition.join(", "));
    }
    Ok(format!("SELECT *, ROW_NUMBER() OVER ({over}) AS `#` FROM {}", input.name))
}

/// The conditions of a join over the SQL of its columns.
fn conditions(
    plan: &Plan,
    columns: &[String],
    keys: &[(usize, usize)],
    condition: Option<&Expr>,
    timing: Timing,
) -> Result<Vec<String>> {
    let left = &plan.inputs[0];
    let right = &plan.inputs[1];
    let pair =
        |(l, r): (usize, usize)| compared(plan, columns, [l, left.columns.len() + r].into_iter());
    let mut all = keys.iter().map(|key| Ok(pair(*key)?.join(" = "))).collect::<Result<Vec<_>>>()?;
    let window = |side: &Plan| {
        side.operators().find_map(|node| match node.step {
            Step::Windows { window, .. } | Step::WindowAggregate { window, .. } => Some(window),
            _ => None,
        })
    };
    match timing {
        Timing::AsOf { .. } | Timing::Latest | Timing::Recorded => {
            return refuse(
                "FOR SYSTEM_TIME AS OF",
                "from a topic, Flink would not keep the same versions of a row",
            );
        }
        _ if keys.is_empty() => {
            return refuse(
                "a join without an equation",
                "Flink cannot distribute it; add one to ON",
            );
        }
        Timing::Always => {}
        Timing::Window { .. }
            if window(left) != window(right)
                || matches!(window(left), Some(Window::Session { .. })) =>
        {
            return refuse(
                "a window join",
                "Flink needs the same TUMBLE, HOP or CUMULATE on both sides",
            );
        }
        Timing::Window { ends } => all.push(pair(ends)?.join(" = ")),
        Timing::Interval { times, lower, upper } => {
            if !(left.roles()[times.0].is_event_time() && right.roles()[times.1].is_event_time()) {
                return refuse(
                    "an interval join on window_end",
                    "Flink would keep all rows; use window_time",
                );
            }
            let times = pair(times)?;
            for (sign, bound) in [(">=", lower), ("<=", upper)] {
                let shift = if bound < 0 { '-' } else { '+' };
                all.push(format!(
                    "{} {sign} {} {shift} {}",
                    times[1],
                    times[0],
                    interval(bound.abs())
                ));
            }
        }
    }
    all.extend(condition.map(|expr| expression(expr, columns)).transpose()?);
    Ok(all)
}
