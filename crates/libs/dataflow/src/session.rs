//! Session windows: the events of a key belong together until there is a gap.
//!
//! Each event opens the window from its time to one gap later. Windows that overlap or touch are
//! merged, so an event out of order can join two sessions.

use core::time::Duration;

use crate::aggregate::Aggregate;
use crate::data::Data;
use crate::map::State;
use crate::operator::{Change, ChangeKind, END, Late, Operator, Record, Time, clamp, millis};
use crate::state::{Part, Setting, Stateful, type_of};
use crate::window::{Window, Windowed, closed};

/// Aggregates the values of each session, and emits the result when the session closes: when the
/// watermark reaches its end, one gap after its last event. An event at that time still continues it.
///
/// An event is late if it joins no session and its own window is closed, including the allowed lateness.
#[derive(Debug)]
pub struct SessionAggregate<K, V, A: Aggregate<V>> {
    gap: i64,
    lateness: i64,
    /// How far the operator stays behind the watermark of its input: 1 ms or 0.
    lag: i64,
    function: A,
    watermark: Time,
    /// By key and start: the end, whether the result was emitted, and the accumulator.
    sessions: State<(K, Time), (Time, bool, A::Accumulator)>,
    /// When to look at a session again. A growing session does not move its timer, which may be early.
    timers: State<(Time, (K, Time)), ()>,
}

impl<K: Data + Ord, V, A: Aggregate<V>> SessionAggregate<K, V, A> {
    /// An operator that allows no lateness, and therefore only inserts. Panics if `gap` is below 1 ms.
    /// With `Duration::MAX`, each key has one session.
    pub fn new(gap: Duration, function: A) -> Self {
        assert!(millis(gap) > 0, "the gap of a session must be at least 1 ms");
        Self {
            gap: millis(gap),
            lateness: 0,
            lag: 1,
            function,
            watermark: Time::MIN,
            sessions: State::default(),
            timers: State::default(),
        }
    }

    /// Keeps closed sessions for so much more event time. An event that joins one of them deletes its
    /// result, and the merged session is inserted when it is closed. The default is zero;
    /// `Duration::MAX` keeps them until the end.
    #[must_use]
    pub fn allowed_lateness(self, lateness: Duration) -> Self {
        Self { lateness: millis(lateness), ..self }
    }

    /// Closes a session 1 ms earlier, at its last millisecond, as Apache Flink does. An event exactly
    /// one gap after the last one may then begin a new session.
    #[must_use]
    pub fn closing_like_flink(self) -> Self {
        Self { lag: 0, ..self }
    }

    /// The aggregate function.
    pub const fn function(&mut self) -> &mut A {
        &mut self.function
    }

    /// The last session that touches a window, and whether it was emitted.
    fn touching(&self, key: &K, window: Window) -> Option<(Window, bool)> {
        let own = (key.clone(), Time::MIN)..=(key.clone(), window.end);
        let (place, session) = self.sessions.range_back(own).next()?;
        let (end, emitted, _) = *session;
        (end >= window.start).then_some((Window { start: place.1, end }, emitted))
    }

    fn result(&self, key: &K, window: Window, values: &A::Accumulator) -> Windowed<K, A::Out> {
        Windowed { window, key: key.clone(), value: self.function.result(values) }
    }

    fn keep(&mut self, key: K, window: Window, emitted: bool, values: A::Accumulator) {
        let due = if emitted { window.end + self.lateness } else { window.end };
        self.timers.insert((due, (key.clone(), window.start)), ());
        self.sessions.insert((key, window.start), (window.end, emitted, values));
    }
}

impl<K: Data + Ord, V, A: Aggregate<V>> Operator for SessionAggregate<K, V, A> {
    type In = Record<K, V>;
    type Out = Change<Windowed<K, A::Out>>;

    fn event(&mut self, event: Self::In, out: &mut Vec<Self::Out>) -> Result<(), Late<Self::In>> {
        let time = clamp(event.time);
        let mut window = Window { start: time, end: time + self.gap };
        match self.touching(&event.key, window) {
            None if closed(window.end + self.lateness, self.watermark) => return Err(Late(event)),
            // The usual case: an open session continues.
            Some((session, false)) if session.start <= time => {
                self.sessions.update((event.key, session.start), |session| {
                    let (end, _, values) = session?;
                    *end = window.end.max(*end);
                    self.function.add(values, &event.value);
                    None
                });
                return Ok(());
            }
            _ => {}
        }
        let key = event.key;
        let mut all = self.function.create(&event.value);
        while let Some((session, emitted)) = self.touching(&key, window)
            && let Some((_, _, mut values)) = self.sessions.remove(&(key.clone(), session.start))
        {
            if emitted {
                out.push(Change {
                    kind: ChangeKind::Delete,
                    row: self.result(&key, session, &values),
                });
            }
            self.function.merge(&mut values, &all);
            self.function.discard(core::mem::replace(&mut all, values));
            window =
                Window { start: window.start.min(session.start), end: window.end.max(session.end) };
        }
        let emitted = closed(window.end, self.watermark);
        if emitted {
            out.push(Change::insert(self.result(&key, window, &all)));
        }
        self.keep(key, window, emitted, all);
        Ok(())
    }

    fn awaits_watermark(&self) -> bool {
        self.sessions.may_have(|(_, emitted, _)| !emitted)
    }

    fn watermark(&mut self, time: Time, out: &mut Vec<Self::Out>) -> Option<Time> {
        let time = if time == END { END } else { time.saturating_sub(self.lag) };
        self.watermark = self.watermark.max(time);
        let Some(((now, place), ())) = self.timers.pop_if(|(due, _)| closed(*due, time)) else {
            return Some(self.watermark);
        };
        // A session that was merged into an earlier one has left its timer behind.
        let (end, emitted, values) = self.sessions.remove(&place)?;
        let (key, start) = place;
        let window = Window { start, end };
        if !emitted && end <= now {
            out.push(Change::insert(self.result(&key, window, &values)));
        }
        if end + self.lateness <= now {
            self.function.discard(values);
        } else {
            self.keep(key, window, emitted || end <= now, values);
        }
        None
    }
}

impl<K: Data + Ord, V, A: Aggregate<V>> Stateful for SessionAggregate<K, V, A> {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        let gap = self.gap;
        let key = type_of::<K>();
        let lateness = self.lateness;
        visit(&mut Setting(format_args!("sessions with a gap of {gap} ms by {key}")));
        visit(&mut Setting(format_args!("lateness {lateness} ms")));
        visit(&mut self.watermark);
        visit(&mut self.sessions);
        visit(&mut self.timers);
        self.function.parts(visit);
    }
}
