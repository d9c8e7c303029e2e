//! What a resolver does for one resource, in rounds: list, scan, finish, resolve, settle, report.
//!
//! A branch is finished only if a scan lacks it that began after its decision was read (rule T4). The
//! response to a commit finishes nothing: MariaDB answers "unknown XID" while the preparing connection is
//! open, and can answer OK without effect while that is closing. The resolver never presumes a verdict,
//! and its clock only decides when it asks.

use std::collections::{BTreeMap, VecDeque};

use quorate_proto::transaction::v1::{
    AbortRequest, BranchId, FinishRequest, FinishedBranches, ListRequest, ListResponse,
    ReportRequest, ResolveRequest, ResolveResponse, Resource, State, Transaction, Verdict,
};
use quorate_types::{Duration, Instant, plant};

/// The maximum number of branches in a call of Resolve or Finish.
pub(crate) const CALL_BRANCHES_MAX: usize = 1_000;

/// The maximum number of branches in a report.
const REPORT_BRANCHES_MAX: usize = 100;

/// The times of a resolver. They count from the first scan that listed a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// An undecided transaction is aborted after this time; default 30 s.
    pub abort_after: Duration,
    /// A prepared branch is reported after this time; default 5 s.
    pub report_after: Duration,
    /// An unchanged report is repeated at this interval; default 30 s.
    pub report_every: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            abort_after: Duration::from_secs(30),
            report_after: Duration::from_secs(5),
            report_every: Duration::from_secs(30),
        }
    }
}

/// The start of a round, or the result of the last [`Action`].
#[derive(Clone, Debug, PartialEq)]
pub enum Input {
    /// Starts a round, and abandons one that is in progress.
    Start,
    /// The response to [`Action::List`].
    Listed(ListResponse),
    /// The result of [`Action::Scan`].
    Scanned(Vec<BranchId>),
    /// The response to [`Action::Resolve`].
    Resolved(ResolveResponse),
    /// The response to [`Action::Abort`].
    Decided(Transaction),
    /// Any other action has succeeded.
    Done,
    /// The database does not know the branch that was to be committed or rolled back.
    UnknownXid,
    /// The action was refused. The round continues if it can, so that one branch blocks no other.
    Refused,
    /// The cluster or the database did not respond. The round ends.
    Unreachable,
}

/// What to do next.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Calls List.
    List(ListRequest),
    /// Lists the prepared branches of this resource, after checking that the server is the right one.
    Scan,
    /// Calls Finish.
    Finish(FinishRequest),
    /// Calls Resolve.
    Resolve(ResolveRequest),
    /// Commits a prepared branch.
    Commit(BranchId),
    /// Rolls back a prepared branch.
    Rollback(BranchId),
    /// Calls Abort.
    Abort(AbortRequest),
    /// Logs that a branch needs an operator; once for each branch. The result is [`Input::Done`].
    Warn(BranchId),
    /// Calls Report.
    Report(ReportRequest),
    /// The round has ended; start the next one after a pause.
    Pause,
}

/// The branches that a resolver has seen prepared, and has not settled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backlog {
    /// How many are in doubt: prepared for [`Timing::report_after`], or without a known decision.
    pub in_doubt: usize,
    /// How many have no known decision, and need an operator.
    pub unknown: usize,
    /// The time since the first scan that listed the oldest one in doubt; zero if there is none.
    pub oldest: Duration,
}

/// A branch that the last scan listed.
#[derive(Clone, Copy, Debug)]
struct Prepared {
    since: Instant,
    /// Whether only the last scan listed it, so that it is left to its client.
    is_fresh: bool,
    /// Whether its verdict was UNKNOWN.
    is_unknown: bool,
    /// Whether it was committed or rolled back since the last scan.
    is_settled: bool,
}

/// The resolver of one resource.
#[derive(Debug)]
pub struct Resolve {
    resource: Resource,
    timing: Timing,
    /// By transaction id and number.
    prepared: BTreeMap<(String, u32), Prepared>,
    /// The branches that were unfinished at the start of this round.
    unfinished: Vec<BranchId>,
    current: Action,
    queue: VecDeque<Action>,
    /// Whether this round has a scan, and has not considered a report yet.
    may_report: bool,
    reported: Option<(Instant, ReportRequest)>,
}

impl Resolve {
    /// A resolver that has seen nothing yet.
    #[must_use]
    pub const fn new(resource: Resource, timing: Timing) -> Self {
        Self {
            resource,
            timing,
            prepared: BTreeMap::new(),
            unfinished: Vec::new(),
            current: Action::Pause,
            queue: VecDeque::new(),
            may_report: false,
            reported: None,
        }
    }

    /// Takes an input and returns the next action.
    ///
    /// # Panics
    /// If the input does not answer the last action.
    pub fn step(&mut self, now: Instant, input: Input) -> Action {
        match (std::mem::replace(&mut self.current, Action::Pause), input) {
            (_, Input::Start) => {
                self.end_round();
                self.queue.extend([self.list(String::new()), Action::Scan]);
                plant!(ScanBeforeRead => self.queue.swap(0, 1));
            }
            (_, Input::Unreachable) | (Action::List(_) | Action::Scan, Input::Refused) => {
                self.end_round();
            }
            (Action::List(_), Input::Listed(page)) => self.listed(page),
            (Action::Scan, Input::Scanned(branches)) => self.scanned(now, branches),
            (Action::Resolve(asked), Input::Resolved(response)) => {
                self.resolved(now, asked.branches, &response);
            }
            (Action::Abort(asked), Input::Decided(decision)) => {
                // If it is too late, the next round gets the verdicts.
                if decision.state() == State::Aborted {
                    let id = asked.transaction_id;
                    let branches = self.prepared.range((id.clone(), 0)..=(id, u32::MAX));
                    self.queue.extend(branches.map(|(key, _)| Action::Rollback(branch_id(key))));
                }
            }
            (Action::Commit(branch) | Action::Rollback(branch), Input::Done) => {
                if let Some(prepared) = self.prepared.get_mut(&key(&branch)) {
                    prepared.is_settled = true;
                }
            }
            (Action::Commit(_branch), Input::UnknownXid) => {
                // The next scan shows whether the branch is still prepared.
                plant!(UnknownXidFinishes => self.queue.push_front(self.finish(&[_branch])));
            }
            (Action::Report(report), Input::Done) => self.reported = Some((now, report)),
            (Action::Finish(_) | Action::Warn(_), Input::Done)
            | (Action::Rollback(_), Input::UnknownXid)
            | (_, Input::Refused) => {}
            (action, input) => panic!("{input:?} is no result of {action:?}"),
        }
        self.current = self.queue.pop_front().or_else(|| self.report(now)).unwrap_or(Action::Pause);
        self.current.clone()
    }

    /// What remains of the last scan.
    #[must_use]
    pub fn backlog(&self, now: Instant) -> Backlog {
        let branches = || self.in_doubt(now).map(|(_, branch)| branch);
        Backlog {
            in_doubt: branches().count(),
            unknown: branches().filter(|branch| branch.is_unknown).count(),
            oldest: branches().map(|branch| now.since(branch.since)).max().unwrap_or_default(),
        }
    }

    fn in_doubt(&self, now: Instant) -> impl Iterator<Item = (&(String, u32), &Prepared)> {
        self.prepared.iter().filter(move |(_, branch)| {
            !branch.is_settled
                && (branch.is_unknown || now.since(branch.since) >= self.timing.report_after)
        })
    }

    fn end_round(&mut self) {
        self.queue.clear();
        self.unfinished.clear();
        self.may_report = false;
    }

    fn list(&self, page_token: String) -> Action {
        let resource = self.resource.name.clone();
        Action::List(ListRequest { resource, page_token, ..ListRequest::default() })
    }

    fn finish(&self, branches: &[BranchId]) -> Action {
        let resource = Some(self.resource.clone());
        let resources = vec![FinishedBranches { resource, branches: branches.to_vec() }];
        Action::Finish(FinishRequest { resources })
    }

    fn listed(&mut self, page: ListResponse) {
        let unfinished = page.branches.into_iter().filter(|branch| branch.unfinished);
        self.unfinished.extend(unfinished.filter_map(|branch| branch.branch));
        if !page.next_page_token.is_empty() {
            self.queue.push_front(self.list(page.next_page_token));
        }
        self.plan();
    }

    fn scanned(&mut self, now: Instant, branches: Vec<BranchId>) {
        let fresh = Prepared { since: now, is_fresh: true, is_unknown: false, is_settled: false };
        let prepared = branches.into_iter().map(|branch| {
            let key = (branch.transaction_id, branch.number);
            let known = self.prepared.get(&key);
            (
                key,
                known.map_or(fresh, |&branch| Prepared {
                    is_fresh: false,
                    is_settled: false,
                    ..branch
                }),
            )
        });
        self.prepared = prepared.collect();
        self.plan();
    }

    /// Plans the calls of a round, once the list and the scan are complete.
    fn plan(&mut self) {
        if !self.queue.is_empty() {
            return;
        }
        let mut gone = std::mem::take(&mut self.unfinished);
        gone.retain(|branch| !self.prepared.contains_key(&key(branch)));
        for branches in gone.chunks(CALL_BRANCHES_MAX) {
            self.queue.push_back(self.finish(branches));
        }
        let old = self.prepared.iter().filter(|(_, prepared)| !prepared.is_fresh);
        let old: Vec<BranchId> = old.map(|(key, _)| branch_id(key)).collect();
        for branches in old.chunks(CALL_BRANCHES_MAX) {
            let resource = Some(self.resource.clone());
            let request = ResolveRequest { resource, branches: branches.to_vec() };
            self.queue.push_back(Action::Resolve(request));
        }
        self.may_report = true;
    }

    fn resolved(&mut self, now: Instant, asked: Vec<BranchId>, response: &ResolveResponse) {
        let mut overdue = Vec::new();
        for (branch, &verdict) in asked.into_iter().zip(&response.verdicts) {
            let prepared = self.prepared.get_mut(&key(&branch)).expect("it is of the last scan");
            match Verdict::try_from(verdict).unwrap_or(Verdict::Unspecified) {
                Verdict::Commit => self.queue.push_back(Action::Commit(branch)),
                Verdict::Rollback => self.queue.push_back(Action::Rollback(branch)),
                Verdict::Wait if now.since(prepared.since) >= self.timing.abort_after => {
                    overdue.push(branch.transaction_id);
                }
                Verdict::Unknown if !prepared.is_unknown => {
                    prepared.is_unknown = true;
                    // First, so that a failure later in this round does not drop it.
                    self.queue.push_front(Action::Warn(branch));
                }
                Verdict::Wait | Verdict::Unknown | Verdict::Unspecified => {}
            }
        }
        overdue.dedup();
        for transaction_id in overdue {
            let resource = self.resource.name.clone();
            let limit = self.timing.abort_after;
            let reason = format!("its branch in {resource:?} was prepared for more than {limit:?}");
            let request = AbortRequest { transaction_id, reason, resource, prepared: false };
            self.queue.push_back(Action::Abort(request));
        }
    }

    /// The report at the end of a round, if it has changed or is due.
    fn report(&mut self, now: Instant) -> Option<Action> {
        if !std::mem::take(&mut self.may_report) {
            return None;
        }
        let mut in_doubt: Vec<_> =
            self.in_doubt(now).map(|(key, branch)| (branch.since, key)).collect();
        in_doubt.sort_unstable();
        let omitted = in_doubt.len().saturating_sub(REPORT_BRANCHES_MAX);
        let oldest = in_doubt.into_iter().take(REPORT_BRANCHES_MAX);
        let report = ReportRequest {
            resource: Some(self.resource.clone()),
            branches: oldest.map(|(_, key)| branch_id(key)).collect(),
            omitted_count: u32::try_from(omitted).unwrap_or(u32::MAX),
        };
        let is_current = self.reported.as_ref().is_some_and(|(time, reported)| {
            *reported == report && now.since(*time) < self.timing.report_every
        });
        if is_current {
            return None;
        }
        // A report whose response is lost may have replaced the last one.
        self.reported = None;
        Some(Action::Report(report))
    }
}

fn key(branch: &BranchId) -> (String, u32) {
    (branch.transaction_id.clone(), branch.number)
}

fn branch_id((transaction_id, number): &(String, u32)) -> BranchId {
    BranchId { transaction_id: transaction_id.clone(), number: *number }
}
