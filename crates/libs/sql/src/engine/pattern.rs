//! MATCH_RECOGNIZE: sorts rows by time, keeps the attempts of each partition, and emits matches.
//!
//! A match is emitted when its attempt and all earlier ones of the partition are decided. Rows and
//! deadlines are handled in the order of time, so the result does not depend on the watermarks.

use quorate_dataflow::{Change, END, Part, State, Stateful, Time, Weigh};
use serde::{Deserialize, Serialize};

use super::key::{Key, KeyWriter};
use super::matcher::{Attempt, Matcher};
use super::stage::{Out, Port, Stage, Stop, held_back, time_of};
use crate::expr::{EvalError, TIMES};
use crate::plan::{Pattern, Skip};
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

impl Partition {
    fn deadline(&self) -> Time {
        self.attempts.first().map_or(END, |attempt| attempt.deadline)
    }

    fn is_needed(&self) -> bool {
        !self.attempts.is_empty() || !self.history.is_empty()
    }

    /// Emits the matches of the first attempts that are decided, at the time `now`. If the input has
    /// `ended`, all are.
    fn emit(
        &mut self,
        matcher: &Matcher,
        now: Time,
        ended: bool,
        out: &mut Out,
    ) -> Result<(), Stop> {
        let Pattern { automaton, skip, outputs, .. } = &matcher.pattern;
        let mut done = 0;
        let mut resume = 0;
        for Attempt { start, branches, found, .. } in &self.attempts {
            if *start >= resume {
                // As in Flink, the end of the input takes no rows back from a greedy quantifier.
                if !branches.is_empty() && (!ended || automaton.is_simple && found.is_some()) {
                    break;
                } else if let Some(cells) = found {
                    if let Skip::ToRegister(register) = skip {
                        resume = resumed(&matcher.value(*register, cells)?, *start)?;
                    }
                    let mut row = self.keys.clone();
                    for register in outputs {
                        row.push(matcher.value(*register, cells)?);
                    }
                    row.push(Value::Int(now.min(*TIMES.end())));
                    out.push(Change::insert(row))?;
                }
            }
            done += 1;
        }
        self.attempts.drain(..done);
        out.spend(1 + self.attempts.len() as u64)
    }
}

/// The row of SKIP TO FIRST or LAST, for a match that begins at `start`.
fn resumed(number: &Value, start: i64) -> Result<i64, EvalError> {
    let problem = match number {
        Value::Int(number) if *number > start => return Ok(*number),
        Value::Int(_) => "the first row of the match, which would match again",
        _ => "a variable without a row in the match",
    };
    Err(EvalError(format!("AFTER MATCH SKIP TO names {problem}; use TO NEXT ROW").into()))
}

pub(super) struct Recognizer {
    matcher: Matcher,
    arrivals: u64,
    /// The number of the last row that has left `waiting`, and the time up to which all have.
    number: i64,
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
            number: 0,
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
        let mut before = END;
        let mut after = END;
        let mut is_needed = false;
        let mut outcome = Ok(());
        self.partitions.update(key.clone(), |stored| {
            let mut new = Partition::default();
            let partition = stored.unwrap_or(&mut new);
            before = partition.deadline();
            outcome = change(&mut self.matcher, partition, out)
                .and_then(|()| partition.emit(&self.matcher, self.now, false, out));
            after = partition.deadline();
            is_needed = partition.is_needed();
            new.is_needed().then_some(new)
        });
        if !is_needed {
            self.partitions.remove(&key);
        }
        if before != after {
            self.deadlines.remove(&(before, key.clone()));
            if after != END {
                self.deadlines.insert((after, key), ());
            }
        }
        outcome
    }

    fn offer(&mut self, time: Time, row: Row, out: &mut Out) -> Result<(), Stop> {
        self.number += 1;
        self.now = time;
        let start = self.number;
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
        let next = self.waiting.range(..).next().map_or(END, |((time, ..), _)| *time);
        if let Some(((deadline, key), ())) =
            self.deadlines.pop_if(|timer| timer.0 <= next.min(watermark))
        {
            self.expire(deadline, key, out)?;
        } else if let Some(((time, ..), row)) = self.waiting.pop_if(|_| next < watermark) {
            self.offer(time, row, out)?;
        } else if let Some((_, mut partition)) = self.partitions.pop_if(|_| watermark == END) {
            partition.emit(&self.matcher, self.now, true, out)?;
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
        visit(&mut self.number);
        visit(&mut self.now);
        visit(&mut self.waiting);
        visit(&mut self.partitions);
        visit(&mut self.deadlines);
    }
}
