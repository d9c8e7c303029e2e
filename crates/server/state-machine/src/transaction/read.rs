//! Reads of transactions: verdicts for resolvers, and what is in doubt for operators.

use std::collections::BTreeMap;

use crate::{
    core::{
        Error, Fields, View, invalid,
        rows::{
            head,
            page::{page_size, page_start},
            write_buffer::load,
        },
    },
    session::{self, SessionRow},
};
use quorate_proto::{
    auth::v1::Kind,
    transaction::v1::{
        BranchId, BranchInDoubt, DescribeRequest, DescribeResponse, ListRequest,
        ListResourcesRequest, ListResourcesResponse, ListResponse, ResolveRequest, ResolveResponse,
        Resource, ResourceStatus, State,
    },
};
use quorate_store::StoreError;
use quorate_types::{KeyRange, LogTime};

use super::{
    access::Verdicts,
    id_state::{IdState, not_found, to_time_of_day},
    rows::{
        BATCH_MAX, BranchKey, ReportRow, ResourceRow, check_name, check_resource, decode_branch,
        decode_resource, encode_branch, parse_branches, parse_id, registered, report_key,
        resource_key, unfinished_of,
    },
};

/// A page of resources ends after the one at which it has read this many branches.
const PAGE_BRANCHES_MAX: usize = 100_000;

/// The numbers of transactions in a whole state, for metrics. Times are times of day.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionCounts {
    /// How many commits were ever stored.
    pub commits: u64,
    /// How many aborts were ever stored. The end of a session stores none.
    pub aborts: u64,
    /// How many branches are unfinished or reported.
    pub in_doubt: u64,
    /// Since when the oldest of these branches is in doubt.
    pub oldest_in_doubt: Option<LogTime>,
    /// The earliest among the resources' last scans; the registration counts as the first scan.
    pub oldest_scan: Option<LogTime>,
}

/// Branches of one resource that are in doubt.
struct InDoubt {
    branches: BTreeMap<BranchKey, Doubt>,
    report: Option<ReportRow>,
}

/// Why a branch is in doubt, and since when.
struct Doubt {
    /// In milliseconds of log time.
    since_ms: u64,
    /// Whether the branch is committed but not finished. Otherwise a scan has only reported it.
    unfinished: bool,
}

impl InDoubt {
    fn oldest_ms(&self) -> Option<u64> {
        self.branches.values().map(|doubt| doubt.since_ms).min()
    }
}

impl View {
    /// `transaction.v1.TransactionService/Resolve`. The view must be current: an older one may lack a
    /// session, whose branches it would have rolled back (rule T2).
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal of the request.
    pub fn transaction_verdicts(&self, request: &ResolveRequest) -> Result<ResolveResponse, Error> {
        let reader = self.reader().as_ref();
        let resource = check_resource(request.resource.as_ref())?;
        let branches = parse_branches(&request.branches, BATCH_MAX)?;
        let row = registered(reader, resource)?;
        let mut response = ResolveResponse::default();
        let mut verdicts = Verdicts::new(self);
        if branches.is_empty() {
            let report: Option<ReportRow> = load(reader, &report_key(&resource.name))?;
            let head = self.head()?;
            response.scan_time =
                report.map(|report| to_time_of_day(&head, report.time_ms).to_timestamp());
        }
        for (id, number) in branches {
            let (verdict, _) = verdicts.of(&resource.name, &row, id, number)?;
            response.push_verdicts(verdict);
        }
        Ok(response)
    }

    /// `transaction.v1.TransactionService/Describe`.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal of the request.
    pub fn transaction_description(
        &self,
        request: &DescribeRequest,
    ) -> Result<DescribeResponse, Error> {
        let reader = self.reader().as_ref();
        let id = parse_id(&request.transaction_id)?;
        let (head, counters) = head::load(reader)?;
        let entry_number = counters.id_base.saturating_add(head.index.value());
        let id_state = IdState::of_assigned(reader, id, entry_number)?;
        let is_foreign = id_state.is_foreign(self.viewer());
        let owner = match id_state {
            IdState::OtherCluster => None,
            _ if is_foreign => None,
            _ => load::<SessionRow>(reader, &session::key(id.session))?,
        };
        let transaction = id_state.describe(id, &head, self.viewer());
        if is_foreign && transaction.branches.is_empty() {
            return Err(not_found(id).into());
        }
        let owner = owner.filter(|row| !row.is_of_node()).map(|row| row.owner).unwrap_or_default();
        Ok(DescribeResponse { transaction: Some(transaction), owner })
    }

    /// `transaction.v1.TransactionService/List`. The page token is the resource, the transaction and
    /// the number of the previous page's last branch. `read_time` is that of the last entry.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal of a malformed name or page token.
    pub fn transaction_list(&self, request: &ListRequest) -> Result<ListResponse, Error> {
        let mut range = resource_key("").prefix();
        if !request.resource.is_empty() {
            check_name(&request.resource)?;
            range = KeyRange::single(&resource_key(&request.resource));
        }
        let last = parse_token(&request.page_token);
        if let Some((name, _)) = last {
            range.start = range.start.max(resource_key(name).bytes());
        } else if !request.page_token.is_empty() {
            return Err(invalid("`page_token` is not from an earlier response").into());
        }
        let head = self.head()?;
        let size = page_size(request.page_size);
        let read_time = Some(head.time_of_day().to_timestamp());
        let mut response = ListResponse { read_time, ..ListResponse::default() };
        let mut token = String::new();
        let mut verdicts = Verdicts::new(self);
        for resource in self.resources(range) {
            let (name, row) = resource?;
            let after = last.filter(|(last, _)| *last == name).map(|(_, branch)| branch);
            let count = size + 1 - response.branches.len();
            for ((id, number), Doubt { since_ms, unfinished }) in
                self.in_doubt(&name, &row, after, count)?.branches
            {
                if response.branches.len() == size {
                    response.next_page_token = token;
                    return Ok(response);
                }
                let state = if unfinished {
                    State::Committed
                } else {
                    let (_, state) = verdicts.of(&name, &row, id, number)?;
                    state
                };
                response.branches.push(BranchInDoubt {
                    resource: name.clone(),
                    branch: Some(BranchId { transaction_id: id.to_string(), number }),
                    state: state.into(),
                    since_time: Some(to_time_of_day(&head, since_ms).to_timestamp()),
                    unfinished,
                });
                if response.branches.len() == size {
                    token = format!("{name} {id} {number}");
                }
            }
        }
        Ok(response)
    }

    /// `transaction.v1.TransactionService/ListResources`. The page token is the last name of the
    /// previous page. `read_time` is that of the last entry.
    ///
    /// # Errors
    /// If the store cannot be read. No request is refused.
    pub fn resource_list(
        &self,
        request: &ListResourcesRequest,
    ) -> Result<ListResourcesResponse, Error> {
        let mut range = resource_key(&request.prefix).prefix();
        range.start = page_start(range.start, &resource_key(&request.page_token));
        let head = self.head()?;
        let size = page_size(request.page_size);
        let time = |time_ms| to_time_of_day(&head, time_ms).to_timestamp();
        let read_time = Some(head.time_of_day().to_timestamp());
        let mut response = ListResourcesResponse { read_time, ..ListResourcesResponse::default() };
        let mut read = 0;
        let mut last = String::new();
        for resource in self.resources(range) {
            let (name, row) = resource?;
            if response.resources.len() == size || read >= PAGE_BRANCHES_MAX {
                response.next_page_token = last;
                break;
            }
            let doubt = self.in_doubt(&name, &row, None, usize::MAX)?;
            let report = doubt.report.as_ref();
            read += doubt.branches.len();
            last.clone_from(&name);
            response.resources.push(ResourceStatus {
                resource: Some(Resource { name, resource_id: row.id }),
                unfinished_count: row.unfinished,
                reported_count: report.map_or(0, |report| {
                    report.omitted.saturating_add(report.branches.len() as u32)
                }),
                oldest_time: doubt.oldest_ms().map(time),
                scan_time: report.map(|report| time(report.time_ms)),
                create_time: Some(time(row.create_ms)),
                ..ResourceStatus::default()
            });
        }
        response.judge_resolvers();
        Ok(response)
    }

    /// Counts decisions and what is in doubt. Reads each resource and each unfinished branch.
    pub fn transaction_counts(&self) -> Result<TransactionCounts, StoreError> {
        let (head, counters) = head::load(self.reader().as_ref())?;
        let commits = counters.decisions.commits;
        let aborts = counters.decisions.aborts;
        let mut counts = TransactionCounts { commits, aborts, ..TransactionCounts::default() };
        let earlier = |known: Option<LogTime>, time_ms: Option<u64>| {
            known.into_iter().chain(time_ms.map(|time_ms| to_time_of_day(&head, time_ms))).min()
        };
        for resource in self.resources(resource_key("").prefix()) {
            let (name, row) = resource?;
            let doubt = self.in_doubt(&name, &row, None, usize::MAX)?;
            let (scan_ms, omitted) = doubt
                .report
                .as_ref()
                .map_or((row.create_ms, 0), |report| (report.time_ms, report.omitted));
            counts.in_doubt += doubt.branches.len() as u64 + u64::from(omitted);
            counts.oldest_in_doubt = earlier(counts.oldest_in_doubt, doubt.oldest_ms());
            counts.oldest_scan = earlier(counts.oldest_scan, Some(scan_ms));
        }
        Ok(counts)
    }

    /// The resources in a range of rows that the viewer may read.
    fn resources(
        &self,
        range: KeyRange,
    ) -> impl Iterator<Item = Result<(String, ResourceRow), StoreError>> + use<'_> {
        let rows =
            (!range.is_empty()).then(|| self.scan_visible(Kind::Resource, resource_key(""), range));
        rows.into_iter().flatten().map(|row| decode_resource(row?))
    }

    /// The branches of a resource that follow `after`. Only the first `count` are complete.
    fn in_doubt(
        &self,
        name: &str,
        row: &ResourceRow,
        after: Option<BranchKey>,
        count: usize,
    ) -> Result<InDoubt, StoreError> {
        let report: Option<ReportRow> = load(self.reader().as_ref(), &report_key(name))?;
        let mut branches = BTreeMap::new();
        for reported in report.iter().flat_map(|report| &report.branches) {
            let branch = decode_branch(&reported.branch)?;
            if after.is_none_or(|after| after < branch) {
                branches.insert(branch, Doubt { since_ms: reported.time_ms, unfinished: false });
            }
        }
        // The range has the deleted rows of all recent commits, which a scan would have to skip.
        if row.unfinished > 0 {
            let table = unfinished_of(name);
            let KeyRange { mut start, end } = table.clone().prefix();
            if let Some(after) = after {
                start = page_start(start, &table.clone().raw(&encode_branch(after)));
            }
            let rows = self.reader().scan(&start, end.as_deref());
            for stored in rows.take(count.min(row.unfinished as usize)) {
                let (key, time) = stored?;
                branches.insert(
                    decode_branch(&key[table.len()..])?,
                    Doubt { since_ms: Fields::of_value(&time).u64()?, unfinished: true },
                );
            }
        }
        Ok(InDoubt { branches, report })
    }
}

fn parse_token(token: &str) -> Option<(&str, BranchKey)> {
    let (name, branch) = token.split_once(' ')?;
    let (id, number) = branch.split_once(' ')?;
    Some((name, (id.parse().ok()?, number.parse().ok()?)))
}
