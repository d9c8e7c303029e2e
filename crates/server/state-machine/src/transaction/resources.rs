//! The commands on resources: their registration, the end of their branches, and reports of scans.
//!
//! Each command names the id that the database stores, so that a resolver at the wrong server
//! finishes nothing (rule T4). A report decides nothing; it is only shown.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::{
    core::{
        CHECKED, Command, Disk, Error, Fields, NO_STREAMS, Names, Policy, Precheck, QuotaCheck,
        Rate, Record, Require, RequiredAccess, Requirement, Retry, WriteBuffer, done,
        limits::too_many,
        miscounted,
        tenant::share::{Shared, check_share},
        text,
    },
    transaction::rows::resource_requirement,
};
use quorate_proto::{
    auth::v1::{Access, Kind},
    command::v1::{Origin, Outcome, Reason, Refusal, outcome::Result as Answer},
    refusal,
    transaction::v1::{
        DeleteResourceRequest, DeleteResourceResponse, FinishRequest, FinishResponse,
        RegisterResourceRequest, RegisterResourceResponse, ReportRequest, ReportResponse, Resource,
    },
};
use quorate_store::StoreError;

use super::{
    retention,
    rows::{
        BATCH_MAX, BRANCHES_MAX, BranchKey, DecisionRow, ReportRow, Reported, ResourceRow,
        canonical, check_name, check_resource, decision_key, decode_branch, encode_branch,
        parse_branches, registered, report_key, resource_key, resource_not_found, unfinished_of,
    },
};

/// The maximum number of resources of a cluster.
const RESOURCES_MAX: usize = 1_000;

/// The maximum number of branches in a report.
const REPORTED_MAX: usize = 100;

impl Command for RegisterResourceRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::adding(name_of(self.resource.as_ref()), Retry::WithoutId, NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(resource_requirement(Access::Admin, self.resource.as_ref()));
    }

    fn audit(&self, _: &WriteBuffer<'_>, response: &Answer) -> Vec<Record> {
        match (&self.resource, response) {
            (Some(resource), Answer::RegisterResource(new)) if new.created => {
                vec![Record::new("RegisterResource", &resource.name, &resource.resource_id)]
            }
            _ => Vec::new(),
        }
    }

    fn check(&self) -> Result<(), Refusal> {
        check_resource(self.resource.as_ref()).map(drop)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let resource = self.resource.as_ref().expect(CHECKED);
        let name = &resource.name;
        if let Some(row) = buffer.load::<ResourceRow>(&resource_key(name))? {
            row.check_id(resource)?;
            return done(RegisterResourceResponse { created: false });
        }
        let mut names = vec![name.clone()];
        for row in buffer.scan_prefix(resource_key("")) {
            names.push(text(Fields::of_key(&row?.0).rest())?);
        }
        if names.len() > RESOURCES_MAX {
            return Err(too_many("the list of resources", names.len(), RESOURCES_MAX).into());
        }
        let counts = names.iter().map(|name| (name.as_str(), 1));
        check_share(buffer, name, "resources", RESOURCES_MAX, counts)?;
        let id = canonical(&resource.resource_id);
        let create_ms = buffer.now.as_millis();
        buffer.save(resource_key(name), &ResourceRow { id, create_ms, unfinished: 0 });
        done(RegisterResourceResponse { created: true })
    }
}

impl Command for DeleteResourceRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::freeing(self.name.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::admin(Kind::Resource, &self.name));
    }

    fn audit(&self, _: &WriteBuffer<'_>, response: &Answer) -> Vec<Record> {
        let count =
            if let Answer::DeleteResource(done) = response { done.abandoned_count } else { 0 };
        vec![Record::new("DeleteResource", &self.name, format_args!("{count} branches abandoned"))]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name(&self.name)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let name = &self.name;
        let key = resource_key(&self.name);
        let Some(mut row) = buffer.load::<ResourceRow>(&key)? else {
            return Err(resource_not_found(name).into());
        };
        let count = row.unfinished;
        if count > 0 && !self.force {
            let message = format!(
                "resource {name:?} has {count} unfinished branches: run a resolver for it, or force \
                 the deletion if its database is lost"
            );
            let refusal = refusal(Reason::ResourceInUse, message).with("resource", name);
            return Err(refusal.with("unfinished_count", count).into());
        }
        let table = unfinished_of(name);
        let mut branches = Vec::new();
        for stored in buffer.scan_prefix(table.clone()).take(BATCH_MAX.min(count as usize)) {
            branches.push(decode_branch(&stored?.0[table.len()..])?);
        }
        let abandoned_count = finish(buffer, name, &mut row, branches, None)?;
        if row.unfinished == 0 {
            buffer.delete(key);
            buffer.delete(report_key(name));
        }
        done(DeleteResourceResponse { abandoned_count, remaining_count: row.unfinished })
    }
}

impl Command for FinishRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::freeing(
            name_of(self.resources.first().and_then(|first| first.resource.as_ref())),
            Retry::WithoutId,
            NO_STREAMS,
        )
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        // Without `admin`, the command ignores the branches of other users.
        for finished in &self.resources {
            require(resource_requirement(Access::Write, finished.resource.as_ref()));
        }
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.resources.len() > BRANCHES_MAX {
            return Err(too_many("`resources`", self.resources.len(), BRANCHES_MAX));
        }
        let count: usize = self.resources.iter().map(|finished| finished.branches.len()).sum();
        if count > BATCH_MAX {
            return Err(too_many("`resources`: the branches", count, BATCH_MAX));
        }
        for finished in &self.resources {
            check_resource(finished.resource.as_ref())?;
            parse_branches(&finished.branches, BATCH_MAX)?;
        }
        Ok(())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let mut finished_count = 0;
        for finished in &self.resources {
            let resource = finished.resource.as_ref().expect(CHECKED);
            let mut row = registered(buffer, resource)?;
            let all =
                RequiredAccess::new(Access::Admin, Kind::Resource, Names::exact(&resource.name));
            let caller = buffer
                .rights
                .as_deref()
                .filter(|rights| rights.is_restricted() && !rights.allows(&all));
            let user = caller.map(|rights| rights.actor().user_id);
            let branches = parse_branches(&finished.branches, BATCH_MAX).expect(CHECKED);
            finished_count += finish(buffer, &resource.name, &mut row, branches, user)?;
        }
        done(FinishResponse { finished_count })
    }
}

/// Finishes the branches of a resource that are unfinished, and with a `user` only those of its
/// transactions. Returns their number.
fn finish(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    resource: &mut ResourceRow,
    branches: Vec<BranchKey>,
    user: Option<u64>,
) -> Result<u32, StoreError> {
    let mut count = 0;
    for (id, number) in branches {
        let key = decision_key(id);
        let row: Option<DecisionRow> = buffer.load(&key)?;
        let Some(mut row) = row.filter(|row| user.is_none_or(|user| user == row.user)) else {
            continue;
        };
        let branch =
            row.branches.iter_mut().find(|branch| branch.number == number && !branch.finished);
        let Some(branch) = branch.filter(|branch| branch.resource.iter().any(|of| of.name == name))
        else {
            continue;
        };
        branch.finished = true;
        count += 1;
        buffer.delete(unfinished_of(name).raw(&encode_branch((id, number))));
        buffer.save(key, &row);
        Shared::Branches.add(buffer, &row.namespace, -1)?;
        if row.is_finished() {
            retention::finished(buffer, id, &row)?;
        }
    }
    if count > 0 {
        let left = resource.unfinished.checked_sub(count);
        resource.unfinished = left.ok_or_else(|| miscounted("finished branches"))?;
        buffer.save(resource_key(name), &*resource);
    }
    Ok(count)
}

impl Command for ReportRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: name_of(self.resource.as_ref()),
            retry: Retry::WithoutId,
            disk: Disk::Unrestricted,
            rate: Rate::Report,
            quota: QuotaCheck::Exempt,
            precheck: Precheck::None,
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(resource_requirement(Access::Admin, self.resource.as_ref()));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        check_resource(self.resource.as_ref())?;
        parse_branches(&self.branches, REPORTED_MAX).map(drop)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let resource = self.resource.as_ref().expect(CHECKED);
        // Refuses the report of an unknown resource, or of another database.
        registered(buffer, resource)?;
        let key = report_key(&resource.name);
        let now = buffer.now.as_millis();
        let before: ReportRow = buffer.load(&key)?.unwrap_or_default();
        let mut report =
            ReportRow { time_ms: now, branches: Vec::new(), omitted: self.omitted_count };
        for branch in
            BTreeSet::from_iter(parse_branches(&self.branches, REPORTED_MAX).expect(CHECKED))
        {
            let branch = Bytes::from(encode_branch(branch));
            let known = before.branches.iter().find(|reported| reported.branch == branch);
            report
                .branches
                .push(Reported { branch, time_ms: known.map_or(now, |reported| reported.time_ms) });
        }
        buffer.save(key, &report);
        done(ReportResponse {})
    }
}

/// Compares the numbers of unfinished branches, and the shares of namespaces, with their rows.
pub(crate) fn recount(recount: &crate::core::rows::recount::Recount<'_>) -> Result<(), StoreError> {
    use super::rows::HistoryRow;
    use crate::core::{Key, Table, decode, tenant::share};

    for (key, row) in recount.rows(resource_key(""))? {
        let name = text(&key[1..])?;
        let count = decode::<ResourceRow>(row)?.unfinished.into();
        recount.equal_rows(&format!("the branches in {name:?}"), count, unfinished_of(&name))?;
    }
    let mut branches = Vec::new();
    let mut histories = Vec::new();
    for (_, row) in recount.rows(Key::of(Table::Decision))? {
        let row: DecisionRow = decode(row)?;
        let unfinished = row.branches.iter().filter(|branch| !branch.finished);
        branches.extend(unfinished.map(|_| row.namespace.clone()));
    }
    for (_, row) in recount.rows(Key::of(Table::DecisionHistory))? {
        histories.push(decode::<HistoryRow>(row)?.namespace);
    }
    let counted = vec![(Shared::Branches, branches), (Shared::DecisionHistories, histories)];
    share::recount(recount, &[Shared::Decisions], counted)
}

fn name_of(resource: Option<&Resource>) -> &[u8] {
    resource.map_or(&[], |resource| resource.name.as_bytes())
}
