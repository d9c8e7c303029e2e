//! A plan as text, for EXPLAIN.

use crate::plan::{Frame, Pattern, Plan, Skip, SortKey, Step, Timing, Window};
use crate::query::Query;
use crate::rewrite::roles::UNLIMITED;
use crate::source::Source;
use crate::value::Column;

impl Query {
    /// The plan as text, one operator a line, each above its indented inputs.
    pub fn explain(&self) -> String {
        let mode = match &self.table {
            Some(_) => "Final rows",
            None if self.plan.updating => "Changes",
            None => "Inserts",
        };
        let mut text =
            mode.to_owned() + &list("", self.columns.iter().map(|column| column.name.clone()));
        if let Some(table) = &self.table {
            text += &order(&table.order, &self.plan.columns);
            text.extend(table.key_order.map(|_| " by the view's key"));
            text.extend(table.limit.map(|limit| format!(" limit={limit}")));
            text.extend((table.offset > 0).then(|| format!(" offset={}", table.offset)));
        }
        if let Some(key) = self.key()
            && self.is_materialized
        {
            let names: Vec<_> = key.iter().map(|n| self.columns[*n].name.as_str()).collect();
            let proof = if self.key_is_declared { " declared" } else { "" };
            text += &format!(" key=[{}]{proof}", names.join(", "));
        } else if self.is_materialized {
            text += " key=hidden";
        }
        let views = self.views();
        let mut shown = Vec::new();
        let mut open = vec![(&self.plan, 1)];
        while let Some((plan, depth)) = open.pop() {
            text.extend(["\n", &"  ".repeat(depth), &line(plan)]);
            // A single range without bounds reads the whole view, and is no lookup.
            if matches!(&plan.step, Step::View(view) if view.lookup.is_some()) {
                text += " lookup by the join";
            } else if let Step::View(view) = &plan.step
                && let Some(input) = views.iter().find(|input| input.id == view.id)
                && input.ranges != [(Vec::new(), None)]
            {
                text += &format!(" lookup ranges={}", input.ranges.len());
            }
            if shown.contains(&plan) {
                text += " (shared)";
            } else {
                shown.push(plan);
                open.extend(plan.inputs.iter().rev().map(|input| (input, depth + 1)));
            }
        }
        text
    }
}

/// The units of durations, in milliseconds.
const UNITS: [(i64, &str); 4] = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1000, "s")];

pub(crate) fn duration(millis: i64) -> String {
    let unit = UNITS.into_iter().find(|(size, _)| millis != 0 && millis % size == 0);
    let (size, name) = unit.unwrap_or((1, "ms"));
    format!("{}{name}", millis / size)
}

/// Formats ` label[a, b]`, or nothing if there are no items.
fn list(label: &str, items: impl Iterator<Item = String>) -> String {
    let items = items.collect::<Vec<_>>().join(", ");
    if items.is_empty() { items } else { format!(" {label}[{items}]") }
}

fn order(keys: &[SortKey], input: &[Column]) -> String {
    let key = |key: &SortKey| {
        input[key.column].name.clone()
            + match (key.descending, key.nulls_first) {
                (false, true) => "",
                (false, false) => " NULLS LAST",
                (true, false) => " DESC",
                (true, true) => " DESC NULLS FIRST",
            }
    };
    list("order=", keys.iter().map(key))
}

fn windows(window: Window, time: &Column) -> String {
    let (name, mut sizes, offset) = match window {
        Window::Tumble { size, offset } => ("TUMBLE", vec![size], offset),
        Window::Hop { slide, size, offset } => ("HOP", vec![slide, size], offset),
        Window::Cumulate { step, size, offset } => ("CUMULATE", vec![step, size], offset),
        Window::Session { gap } => ("SESSION", vec![gap], 0),
    };
    sizes.extend((offset != 0).then_some(offset));
    let sizes: Vec<_> = sizes.into_iter().map(duration).collect();
    format!("{name}({}, {})", time.name, sizes.join(", "))
}

fn scan(source: &Source, columns: &[Column], used: &[bool]) -> String {
    let read = columns.iter().zip(used).filter(|(_, used)| **used);
    let watermark = (source.watermark.iter())
        .map(|rule| format!("{} - {}", columns[rule.column].name, duration(rule.delay)));
    format!("Scan {}", source.name)
        + &list("", read.map(|(column, _)| column.name.clone()))
        + &list("watermark=", watermark)
}

fn line(plan: &Plan) -> String {
    let input = &plan.inputs.first().unwrap_or(plan).columns;
    let names =
        |label, columns: &[usize]| list(label, columns.iter().map(|n| input[*n].name.clone()));
    match &plan.step {
        Step::Scan { source, used } => scan(source, input, used),
        Step::Upsert { key, .. } => format!("Upsert{}", names("key=", key)),
        Step::View(view) => {
            format!("View {}", view.name) + &names("key=", view.key.as_deref().unwrap_or_default())
        }
        Step::Values(rows) => format!("Values rows={}", rows.len()),
        Step::Filter(condition) => format!("Filter [{}]", condition.label(input)),
        Step::Project(exprs) => {
            let items = exprs.iter().zip(&plan.columns).map(|(expr, Column { name, .. })| {
                let text = expr.label(input);
                if text == *name { text } else { format!("{text} AS {name}") }
            });
            format!("Project{}", list("", items))
        }
        Step::Slide(times, edges) => {
            let items = times.iter().zip(edges).map(|(time, edge)| {
                let sign = if edge.shift < 0 { '-' } else { '+' };
                let shift = duration(edge.shift.abs());
                format!("{} {} NOW() {sign} {shift}", time.label(input), edge.operator.symbol())
            });
            format!("Slide{}", list("", items))
        }
        Step::Union => "Union".into(),
        Step::LogTime => "LogTime".into(),
        Step::LocalTime { time, zone } => format!("LocalTime '{zone}'") + &names("", &[*time]),
        Step::Stamp(stamp) => format!("Stamp {stamp:?}"),
        Step::Settle { time } => format!("Settle{}", names("time=", &[*time])),
        Step::SetOperation { except, all } => {
            format!(
                "{}{}",
                if *except { "Except" } else { "Intersect" },
                if *all { " all" } else { "" }
            )
        }
        Step::Unnest { column, outer, .. } => {
            format!("Unnest{}", if *outer { " left" } else { "" }) + &names("", &[*column])
        }
        Step::Analytic { partition, order: keys, calls, limit, window_end, .. } => {
            format!("{}Analytic", if window_end.is_some() { "Window" } else { "" })
                + &(if *limit == UNLIMITED { String::new() } else { format!(" limit={limit}") })
                + &names("partition=", partition)
                + &order(keys, input)
                + &list("calls=", calls.iter().map(|call| call.label(input)))
        }
        Step::Windows { time, window, partition } => {
            format!("Windows {}", windows(*window, &input[*time])) + &names("partition=", partition)
        }
        Step::WindowAggregate { time, window, lateness, keys, calls } => {
            format!("WindowAggregate {}", windows(*window, &input[*time]))
                + &names("keys=", keys)
                + &list("calls=", calls.iter().map(|call| call.label(input)))
                + &list("lateness=", (*lateness > 0).then(|| duration(*lateness)).into_iter())
        }
        Step::Aggregate { keys, calls } => {
            format!("Aggregate{}", names("keys=", keys))
                + &list("calls=", calls.iter().map(|call| call.label(input)))
        }
        Step::TopN { partition, order: keys, limit, numbered, window_end, .. } => {
            format!("{}TopN limit={limit}", if window_end.is_some() { "Window" } else { "" })
                + &names("partition=", partition)
                + &order(keys, input)
                + if *numbered { " numbered" } else { "" }
        }
        Step::Match(pattern) => match_line(pattern),
        Step::Over { time, ties, partition, frame, calls } => {
            let time = SortKey { column: *time, descending: false, nulls_first: true };
            let (unit, extent) = match frame {
                Frame::Rows(rows) => ("rows", rows.map(|rows| rows.to_string())),
                Frame::Range(range) => ("range", range.map(duration)),
            };
            format!("Over {unit}={}", extent.as_deref().unwrap_or("unbounded"))
                + &names("partition=", partition)
                + &order(&[&[time], &ties[..]].concat(), input)
                + &list("calls=", calls.iter().map(|call| call.label(input)))
        }
        Step::Join { kind, keys, condition, timing } => {
            let mut both = [&input[..], &plan.inputs[1].columns].concat();
            for (index, column) in both.iter_mut().enumerate() {
                column.name.insert_str(0, if index < input.len() { "l." } else { "r." });
            }
            let (left, right) = both.split_at(input.len());
            let (name, times) = join_labels(*timing, left, right);
            let keys = keys.iter().map(|(l, r)| format!("{} = {}", left[*l].name, right[*r].name));
            format!("{name} {}", format!("{kind:?}").to_lowercase())
                + &list("keys=", keys)
                + &list("time=", times.into_iter())
                + &list("condition=", condition.iter().map(|condition| condition.label(&both)))
        }
    }
}

fn match_line(pattern: &Pattern) -> String {
    let Pattern { automaton, columns, .. } = pattern;
    let name = |n: &usize| columns[*n].name.clone();
    let time = SortKey { column: pattern.time, descending: false, nulls_first: true };
    let skip = match pattern.skip {
        Skip::PastLastRow => "PAST LAST ROW".into(),
        Skip::ToNextRow => "TO NEXT ROW".into(),
        Skip::ToRegister(register) => format!("TO {}", pattern.register(register).name),
    };
    let conditions = (automaton.variables.iter().zip(&pattern.exprs).rev())
        .map(|(variable, condition)| format!("{variable} AS {}", condition.label(columns)));
    format!("Match {}", automaton.text)
        + &list("partition=", pattern.partition.iter().map(name))
        + &order(&[&[time], &pattern.order[..]].concat(), columns)
        + &list("within=", pattern.within.map(duration).into_iter())
        + &format!(" skip=[{skip}]")
        + &list("define=", conditions)
}

/// The name of a join, and its condition on time.
fn join_labels(
    timing: Timing,
    left: &[Column],
    right: &[Column],
) -> (&'static str, Option<String>) {
    let pair = |(l, r): (usize, usize), sign| format!("{} {sign} {}", right[r].name, left[l].name);
    match timing {
        Timing::Always => ("Join", None),
        Timing::Interval { times, lower, upper } => {
            let bounds = [duration(lower), pair(times, "-"), duration(upper)];
            ("IntervalJoin", Some(bounds.join(" <= ")))
        }
        Timing::Window { ends } => ("WindowJoin", Some(pair(ends, "="))),
        Timing::AsOf { times } => ("TemporalJoin", Some(pair(times, "<="))),
        Timing::Latest => ("TemporalJoin", Some("latest".into())),
        Timing::Recorded => ("LookupJoin", None),
    }
}
