//! MATCH_RECOGNIZE: sorts rows by time, keeps the attempts of each partition, and emits matches.
//!
//! A match is emitted when its attempt and all earlier ones of the partition are decided. Rows and
//! deadlines are handled in the order of time, so the result does not depend on the watermarks.

use quorate_dataflow::{Change, END, Part, State, Stateful, Time, Weigh};
use serde::{Deserialize, Serialize};

use super::key::{Key, KeyWriter};
use super::matcher::{Attempt, Matcher};
use super::stage::{Out, Port, Stage, Stop, held_back, time_of};
use crate::expr::{EvalError, TIMESTAMP_RANGE};
use crate::plan::{Automaton, Pattern, Skip};
use crate::value::{Row, Value};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Partition {
    keys: Row,
    /// In the order of their starts. The first one is undecided.
    attempts: Vec<Attempt>,
    /// For each PREV, the values of the last rows.
    history: Vec<Row>,
}

impl Weigh for Partition {
    fn heap_bytes(&self) -> usize {
        self.keys.heap_bytes() + self.attempts.heap_bytes() + self.history.heap_bytes()
    }
}

/// Whether more rows may arrive.
#[derive(Clone, Copy)]
enum Input {
    Open,
    Ended,
}

/// What a change has done to a partition.
struct Updated {
    old_deadline: Time,
    new_deadline: Time,
    is_needed: bool,
    result: Result<(), Stop>,
}

impl Partition {
    fn deadline(&self) -> Time {
        self.attempts.first().map_or(END, |attempt| attempt.deadline)
    }

    fn is_needed(&self) -> bool {
        !self.attempts.is_empty() || !self.history.is_empty()
    }

    /// Emits the matches of the first attempts that are decided, at the time `now`.
    fn emit(
        &mut self,
        matcher: &Matcher,
        now: Time,
        input: Input,
        out: &mut Out,
    ) -> Result<(), Stop> {
        let Pattern { automaton, skip, outputs, .. } = &matcher.pattern;
        let mut done = 0;
        // AFTER MATCH SKIP TO discards the attempts that start before this row.
        let mut resume_row = 0;
        for attempt in &self.attempts {
            if attempt.start < resume_row {
                done += 1;
                continue;
            }
            if !is_decided(attempt, automaton, input) {
                break;
            }
            done += 1;
            let Some(cells) = &attempt.found else { continue };
            if let Skip::ToRegister(register) = skip {
                resume_row = skip_target(&matcher.value(*register, cells, out)?, attempt.start)?;
            }
            let mut row = self.keys.clone();
            for register in outputs {
                row.push(matcher.value(*register, cells, out)?);
            }
            row.push(Value::Int(now.min(*TIMESTAMP_RANGE.end())));
            out.push(Change::insert(row))?;
        }
        self.attempts.drain(..done);
        out.spend(1 + self.attempts.len() as u64)
    }
}

/// Whether the result of an attempt is final.
fn is_decided(attempt: &Attempt, automaton: &Automaton, input: Input) -> bool {
    if attempt.branches.is_empty() {
        return true;
    }
    // As in Flink, the end of the input takes no rows back from a greedy quantifier.
    let needs_backtracking = automaton.is_simple && attempt.found.is_some();
    match input {
        Input::Open => false,
        Input::Ended => !needs_backtracking,
    }
}

/// The number of the row of SKIP TO FIRST or LAST, for a match that begins at `start`.
fn skip_target(register: &Value, start: i64) -> Result<i64, EvalError> {
    let problem = match register {
        Value::Int(row_number) if *row_number > start => return Ok(*row_number),
        Value::Int(_) => "the first row of the match, which would match again",
        _ => "a variable without a row in the match",
    };
    Err(EvalError(format!("AFTER MATCH SKIP TO names {problem}; use TO NEXT ROW").into()))
}

pub(super) struct Recognizer {
    matcher: Matcher,
    arrivals: u64,
    /// The number of the last row that has left `waiting`.
    last_row_number: i64,
    /// The time up to which all rows have left `waiting`.
    now: Time,
    /// By time, the other sort keys, and arrival.
    waiting: State<(Time, Key, u64), Row>,
    partitions: State<Key, Partition>,
    /// With WITHIN, the deadline of the first attempt of each partition.
    deadlines: State<(Time, Key), ()>,
    writer: KeyWriter,
}

impl Recognizer {
    pub(super) fn new(pattern: &Pattern) -> Self {
        Self {
            matcher: Matcher::new(pattern),
            arrivals: 0,
            last_row_number: 0,
            now: Time::MIN,
            waiting: State::default(),
            partitions: State::default(),
            deadlines: State::default(),
            writer: KeyWriter::default(),
        }
    }

    /// Changes a partition and emits what that decides. Keeps the partition only if it is needed.
    fn update(
        &mut self,
        key: Key,
        out: &mut Out,
        change: impl FnOnce(&mut Matcher, &mut Partition, &mut Out) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let mut updated = None;
        self.partitions.update(key.clone(), |stored| {
            let mut new = Partition::default();
            let partition = stored.unwrap_or(&mut new);
            let old_deadline = partition.deadline();
            let result = change(&mut self.matcher, partition, out)
                .and_then(|()| partition.emit(&self.matcher, self.now, Input::Open, out));
            let new_deadline = partition.deadline();
            let is_needed = partition.is_needed();
            updated = Some(Updated { old_deadline, new_deadline, is_needed, result });
            // The returned partition is inserted. A stored one has changed in place, and `new` is empty.
            if new.is_needed() { Some(new) } else { None }
        });
        let Updated { old_deadline, new_deadline, is_needed, result } =
            updated.expect("`State::update` always calls its closure");
        if !is_needed {
            self.partitions.remove(&key);
        }
        if old_deadline != new_deadline {
            self.deadlines.remove(&(old_deadline, key.clone()));
            if new_deadline != END {
                self.deadlines.insert((new_deadline, key), ());
            }
        }
        result
    }

    fn offer(&mut self, time: Time, row: Row, out: &mut Out) -> Result<(), Stop> {
        self.last_row_number += 1;
        self.now = time;
        let start = self.last_row_number;
        out.handle(row.as_slice().heap_bytes())?;
        let key = self.writer.of(&row, &self.matcher.pattern.partition).key();
        self.update(key, out, |matcher, partition, out| {
            if partition.keys.is_empty() {
                partition.keys =
                    matcher.pattern.partition.iter().map(|n| row[*n].clone()).collect();
            }
            let deadline = matcher.pattern.within.map_or(END, |within| time + within);
            let new = Attempt { start, deadline, branches: Vec::new(), found: None };
            matcher.load(start, row, &mut partition.history, out)?;
            matcher.advance(&mut partition.attempts, new, out)
        })
    }

    fn expire(&mut self, deadline: Time, key: Key, out: &mut Out) -> Result<(), Stop> {
        self.now = deadline;
        self.update(key, out, |_, partition, _| {
            let due = partition.attempts.iter_mut().take_while(|open| open.deadline <= deadline);
            due.for_each(|attempt| attempt.branches.clear());
            Ok(())
        })
    }
}

impl Stage for Recognizer {
    fn awaits_watermark(&self) -> bool {
        !self.waiting.is_empty() || !self.deadlines.is_empty()
    }

    fn change(&mut self, port: Port, change: Change<Row>, out: &mut Out) -> Result<(), Stop> {
        let Pattern { time, order, .. } = &self.matcher.pattern;
        let time = time_of(&change.row, *time)?;
        if time < port.watermark {
            out.late = true;
        } else {
            self.arrivals += 1;
            let key = self.writer.start().sorted(&change.row, order).key();
            self.waiting.insert((time, key, self.arrivals), change.row);
        }
        Ok(())
    }

    fn watermark(&mut self, watermark: Time, out: &mut Out) -> Result<Option<Time>, Stop> {
        // Each call handles the earliest deadline, row or partition; `None` asks for another call.
        let next_row_time = self.waiting.range(..).next().map_or(END, |(key, _)| key.0);
        if let Some(((deadline, key), ())) =
            self.deadlines.pop_if(|(deadline, _)| *deadline <= next_row_time.min(watermark))
        {
            // A deadline precedes a row of the same time, because WITHIN excludes that row.
            self.expire(deadline, key, out)?;
        } else if let Some(((time, ..), row)) = self.waiting.pop_if(|_| next_row_time < watermark) {
            // The watermark has passed the row, so no row can still arrive that sorts before it.
            self.offer(time, row, out)?;
        } else if let Some((_, mut partition)) = self.partitions.pop_if(|_| watermark == END) {
            // The input has ended and all rows are handled, so the open attempts end too.
            partition.emit(&self.matcher, self.now, Input::Ended, out)?;
        } else {
            self.now = watermark;
            return Ok(Some(held_back(watermark, 0)));
        }
        Ok(None)
    }
}

impl Stateful for Recognizer {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        visit(&mut self.arrivals);
        visit(&mut self.last_row_number);
        visit(&mut self.now);
        visit(&mut self.waiting);
        visit(&mut self.partitions);
        visit(&mut self.deadlines);
    }
}
