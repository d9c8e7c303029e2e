//! What a source of problems reports, and who may see it.
//!
//! A source is a function, usually without state. It examines one page of objects in a view, and returns
//! where the next page starts.

use std::collections::BTreeSet;

use quorate_proto::{
    auth::v1::{Access, Kind},
    cluster::v1::{Problem, ProblemCode, Severity},
};
use quorate_state_machine::{Error, Names, RequiredAccess, Rights, View};
use quorate_types::{Duration, LogTime};

/// About how many objects a page examines.
pub(super) const OBJECTS_PER_PAGE: usize = 256;

/// The most bytes that a summary quotes of a reason.
const QUOTED_BYTES_MAX: usize = 400;

/// Where the next page starts; `None` after the last.
pub(super) type Next = Option<Vec<u8>>;

/// Examines the page that starts at a cursor, which is empty for the first.
pub(super) type Source = fn(&View, &[u8], &mut Page) -> Result<Next, Error>;

/// The restricted callers that see a problem.
#[derive(Clone, Debug)]
pub(super) enum Audience {
    /// The callers that may read this name.
    Readers(Kind, String),
    /// The users and the administrators of this namespace.
    Namespace(String),
    /// The user with this id, which is in this namespace.
    User(u64, String),
}

impl<Name: Into<String>> From<(Kind, Name)> for Audience {
    fn from((kind, name): (Kind, Name)) -> Self {
        Self::Readers(kind, name.into())
    }
}

impl Audience {
    pub(super) fn includes(&self, rights: &Rights) -> bool {
        match self {
            Self::Readers(kind, name) => rights.may_read(*kind, name),
            Self::Namespace(name) => {
                let prefix = format!("{name}/");
                let all = RequiredAccess::new(Access::Admin, Kind::Cluster, Names::prefix(&prefix));
                rights.home().is_some_and(|home| home.name == *name) || rights.allows(&all)
            }
            Self::User(id, _) => rights.actor().user_id == *id,
        }
    }
}

/// When a finding is listed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Delay {
    /// Once it has lasted this long since its start.
    Age(Duration),
    /// Once this node has seen it for this long with this mark of progress, or with any.
    Observed(Duration, Option<u64>),
    /// For this long after this node has seen its count change.
    Recent(Duration, u64),
}

/// A problem, as a source reports it.
#[derive(Clone, Debug)]
pub(super) struct Finding {
    pub(super) problem: Problem,
    pub(super) audience: Audience,
    pub(super) delay: Delay,
    /// The end of the summary, and the further grants that a caller needs to see it.
    pub(super) quote: Option<(String, Vec<RequiredAccess<'static>>)>,
}

impl Finding {
    pub(super) fn new(
        code: ProblemCode,
        object: impl Into<String>,
        audience: impl Into<Audience>,
        summary: impl Into<String>,
    ) -> Self {
        let problem = Problem::new(code, object, summary);
        let audience = audience.into();
        Self { problem, audience, delay: Delay::Age(Duration::ZERO), quote: None }
    }

    /// Sets the time of day at which it began. The default is when this node first saw it.
    pub(super) fn since(mut self, time: impl Into<Option<LogTime>>) -> Self {
        self.problem.since = time.into().map(LogTime::to_timestamp);
        self
    }

    /// Lists it only once it has lasted this long.
    pub(super) fn after(self, age: Duration) -> Self {
        Self { delay: Delay::Age(age), ..self }
    }

    pub(super) fn severity(self, severity: Severity) -> Self {
        Self { problem: self.problem.with_severity(severity), ..self }
    }

    /// Ends the summary with a reason that may quote events, for the callers that may read these streams.
    pub(super) fn quoting<'a>(
        self,
        reason: &str,
        streams: impl Iterator<Item = Names<'a>>,
    ) -> Self {
        let quoted = &reason[..reason.floor_char_boundary(QUOTED_BYTES_MAX)];
        let more = if quoted.len() < reason.len() { "..." } else { "" };
        let text = format!(": {}{more}", quoted.replace(char::is_control, " "));
        let read = |names| RequiredAccess::new(Access::Read, Kind::Stream, names).into_owned();
        Self { quote: (!reason.is_empty()).then(|| (text, streams.map(read).collect())), ..self }
    }

    /// Shows the quoted reason only to the callers that may also read these definitions.
    pub(super) fn quoting_rows_of(mut self, definitions: &[String]) -> Self {
        let read = |name| RequiredAccess::new(Access::Read, Kind::Sql, name).into_owned();
        if let Some((_, wanted)) = &mut self.quote {
            wanted.extend(definitions.iter().map(Names::exact).map(read));
        }
        self
    }

    /// Adds a detail for programs.
    pub(super) fn with(self, key: &str, value: impl core::fmt::Display) -> Self {
        Self { problem: self.problem.with(key, value), ..self }
    }
}

/// Why a round has not examined everything.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Gap {
    pub(super) reason: String,
    /// The only namespace that it affects; empty for the names outside of namespaces.
    pub(super) namespace: Option<String>,
}

impl Gap {
    /// Whether a restricted caller learns of it.
    pub(super) fn concerns(&self, rights: &Rights) -> bool {
        self.namespace.as_ref().is_none_or(|name| match name.as_str() {
            "" => rights.home().is_none(),
            _ => {
                Audience::Namespace(name.clone()).includes(rights)
                    || rights.may_read(Kind::Key, format!("{name}/"))
            }
        })
    }
}

/// The findings of one page.
#[derive(Debug)]
pub(super) struct Page {
    now: LogTime,
    pub(super) findings: Vec<Finding>,
    /// When the findings may differ although the state is the same.
    pub(super) expires: Option<LogTime>,
    /// Set in the last page of a round that has not examined everything.
    pub(super) gaps: BTreeSet<Gap>,
}

impl Page {
    pub(super) const fn new(now: LogTime) -> Self {
        Self { now, findings: Vec::new(), expires: None, gaps: BTreeSet::new() }
    }

    /// The time of day.
    pub(super) const fn now(&self) -> LogTime {
        self.now
    }

    /// Adds a finding. A round reports each code at most once for an object.
    pub(super) fn report(&mut self, finding: Finding) {
        self.findings.push(finding);
    }

    /// Runs the source again at this time at the latest, even if the state is the same.
    pub(super) fn expire_at(&mut self, due: LogTime) {
        self.expires = Some(self.expires.map_or(due, |known| known.min(due)));
    }

    /// Whether a time of day is at least so long ago. If not, the source runs again once it is.
    pub(super) fn is_older(&mut self, time: LogTime, age: Duration) -> bool {
        let due = time.after(age);
        if self.now < due {
            self.expire_at(due);
        }
        due <= self.now
    }
}
