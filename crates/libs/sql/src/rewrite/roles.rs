//! Derives which columns of a plan are time attributes or the bounds of a window.

use crate::plan::{JoinKind, OverCall, Plan, Step, Timing, Window};
use crate::source::Origin;
use crate::value::Type;

/// The limit of a ROW_NUMBER that no filter has limited yet.
pub(crate) const UNLIMITED: u64 = u64::MAX;

/// What is known about a column. In one relation, all ends of windows are equal.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Role {
    Plain,
    /// The watermark applies to it.
    Time {
        lateness: i64,
    },
    /// Log time. The watermark applies to it only if it is `driving`.
    Clock {
        driving: bool,
    },
    /// A time attribute that a window function has used.
    Spent,
    Start,
    /// The row arrives before the watermark closes this window.
    End,
    /// `window_time`: 1 ms before the end.
    Last,
}

impl Role {
    pub(crate) fn is_event_time(self) -> bool {
        matches!(self, Self::Time { .. } | Self::Last)
    }

    pub(crate) fn is_clock(self) -> bool {
        matches!(self, Self::Clock { .. })
    }

    pub(crate) fn is_time(self) -> bool {
        self.is_event_time() || self.is_clock()
    }

    pub(crate) fn is_window(self) -> bool {
        matches!(self, Self::Start | Self::End | Self::Last)
    }

    fn only_if(self, kept: bool) -> Self {
        if kept { self } else { Self::Plain }
    }

    fn union(self, other: Self) -> Self {
        match (self, other) {
            _ if self == other => self,
            (Self::Time { lateness: a }, Self::Time { lateness: b }) => {
                Self::Time { lateness: a.max(b) }
            }
            _ if self.is_clock() && other.is_clock() => Self::Clock { driving: false },
            _ => Self::Time { lateness: 0 }.only_if(self.is_event_time() && other.is_event_time()),
        }
    }
}

impl Plan {
    /// The role of each column.
    pub(crate) fn roles(&self) -> Vec<Role> {
        let mut roles = Vec::new();
        if !self.updating {
            for input in &self.inputs {
                roles.extend(input.roles());
            }
            roles = self.roles_after(roles);
        }
        roles.resize(self.columns.len(), Role::Plain);
        roles
    }

    /// Whether rows can appear between events, whenever the engine happens to learn the log time.
    pub(crate) fn waits_for_log_time(&self) -> bool {
        match self.step {
            Step::WindowAggregate { .. }
            | Step::Over { .. }
            | Step::Match(_)
            | Step::Windows { window: Window::Session { .. }, .. }
            | Step::TopN { window_end: Some(_), .. }
            | Step::Analytic { window_end: Some(_), .. }
            | Step::Join { timing: Timing::AsOf { .. }, .. } => {}
            Step::Join {
                kind, timing: Timing::Interval { .. } | Timing::Window { .. }, ..
            } if kind != JoinKind::Inner => {}
            _ => return self.inputs.iter().any(Self::waits_for_log_time),
        }
        self.operators().any(|plan| match &plan.step {
            Step::Scan { source, .. } => {
                source.watermark.is_some_and(|rule| rule.idle_timeout.is_some())
            }
            step => *step == Step::LogTime,
        })
    }

    /// The roles of the first columns, given those of all inputs in a row.
    fn roles_after(&self, input: Vec<Role>) -> Vec<Role> {
        const WINDOW: [Role; 3] = [Role::Start, Role::End, Role::Last];
        let width = self.columns.len();
        let keep = |kept: &dyn Fn(usize, Role) -> bool| -> Vec<Role> {
            input.iter().enumerate().map(|(n, role)| role.only_if(kept(n, *role))).collect()
        };
        match &self.step {
            Step::Scan { source, .. } => (0..width)
                .map(|n| match source.watermark {
                    Some(rule) if rule.column == n => Role::Time { lateness: source.lateness },
                    _ => Role::Clock { driving: false }.only_if(source.fields.get(n).is_some_and(
                        |field| {
                            field.origin == Origin::RecordTime && field.column.ty == Type::Timestamp
                        },
                    )),
                })
                .collect(),
            Step::Project(exprs) => exprs
                .iter()
                .map(|expr| expr.as_column().map_or(Role::Plain, |n| input[n]))
                .collect(),
            Step::Union => {
                // Rows that have waited are no longer in the order of the log with the others.
                let waits = input.iter().any(|role| role.is_clock()) && self.waits_for_log_time();
                (0..width)
                    .filter_map(|n| input[n..].iter().step_by(width).copied().reduce(Role::union))
                    .map(|role| role.only_if(!(waits && role.is_clock())))
                    .collect()
            }
            Step::LogTime => {
                [keep(&|_, role| role.is_clock()), vec![Role::Clock { driving: true }]].concat()
            }
            Step::LocalTime { time, .. } => [&input[..], &[input[*time]]].concat(),
            Step::Windows { .. } => {
                input.iter().map(|role| Role::Spent.only_if(role.is_time())).chain(WINDOW).collect()
            }
            Step::WindowAggregate { keys, calls, .. } => {
                let keys = keys.iter().map(|key| Role::Start.only_if(input[*key] == Role::Start));
                keys.chain(calls.iter().map(|_| Role::Plain)).chain(WINDOW).collect()
            }
            Step::TopN { window_end: Some(_), .. } | Step::Analytic { .. } => {
                keep(&|_, role| role.is_window())
            }
            Step::Settle { time } => {
                (0..width).map(|n| Role::Time { lateness: 0 }.only_if(n == *time)).collect()
            }
            Step::SetOperation { .. } | Step::Slide(..) | Step::Upsert { .. } => Vec::new(),
            Step::Values(_)
            | Step::View(_)
            | Step::Aggregate { .. }
            | Step::TopN { limit: UNLIMITED, .. } => Vec::new(),
            Step::Filter(_) | Step::TopN { .. } | Step::Stamp(_) | Step::Unnest { .. } => input,
            Step::Match(pattern) => {
                let time = Some(input[pattern.time]).filter(|role| role.is_clock());
                [vec![Role::Plain; width - 1], vec![time.unwrap_or(Role::Time { lateness: 0 })]]
                    .concat()
            }
            Step::Over { calls, .. }
                if calls.iter().any(|call| matches!(call, OverCall::Lead { .. })) =>
            {
                Vec::new()
            }
            Step::Over { time, .. } => {
                keep(&|n, role| n == *time || role.is_window() && input[*time] == Role::Last)
            }
            Step::Join { kind, timing, .. } => self.roles_after_join(&input, *kind, *timing),
        }
    }

    /// `input` has the roles of the left input, and then those of the right.
    fn roles_after_join(&self, input: &[Role], kind: JoinKind, timing: Timing) -> Vec<Role> {
        let left = self.inputs[0].columns.len();
        let mut roles = Vec::with_capacity(input.len());
        for (n, role) in input.iter().enumerate() {
            let is_padded = kind.pads(usize::from(n >= left));
            let is_kept = match timing {
                Timing::Always => false,
                Timing::Interval { times, .. } => {
                    role.is_time() && (n == times.0 || n == left + times.1)
                }
                Timing::Window { .. } => role.is_window(),
                Timing::AsOf { times } => n == times.0,
                Timing::Latest | Timing::Recorded => n < left,
            };
            roles.push(role.only_if(is_kept && !is_padded));
        }
        if matches!(timing, Timing::Interval { .. }) {
            // Rows have waited, so that all kinds of time are now only bound by the watermark.
            for role in roles.iter_mut().filter(|role| role.is_time()) {
                *role = Role::Time { lateness: 0 };
            }
        }
        roles
    }
}

impl JoinKind {
    /// Whether the columns of the left (0) or right (1) input are NULL or absent in rows without a match.
    pub(crate) fn pads(self, side: usize) -> bool {
        match self {
            Self::Inner => false,
            Self::Full => true,
            Self::Right => side == 0,
            Self::Left | Self::Mark | Self::Semi | Self::Anti => side == 1,
        }
    }
}
