//! The commands on shard sets. They change single rows, and leave the assignment to a pass.

use prost::Message as _;

use super::{
    loads::{self, ERROR_BYTES_MAX},
    members::presence,
    rows::{self, Control, MemberRow, Part, ServiceSets, ShardRow, load_set},
    schedule::{cancel_pass, request_pass, set_deadline},
    settings::{NAME_BYTES_MAX, check_name, complete},
};
use crate::{
    core::{
        CHECKED, Command, Disk, End, Error, Keyspace, NO_STREAMS, Policy, Precheck, QuotaCheck,
        Rate, Record, Require, Requirement, Retry, WriteBuffer,
        access::requirement::require_session,
        done,
        error::session_not_found,
        invalid,
        limits::{check_text, too_many},
        rows::keyspace,
        tenant::{
            share::{check_share, check_share_of},
            usage,
        },
    },
    discovery::instance_key,
    lock, session,
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{Origin, Outcome, Reason, Refusal, outcome::Result as Answer},
    refusal,
    shard::v1::{
        DefineRequest, DefineResponse, DeleteRequest, DeleteResponse, Grant, JoinRequest,
        JoinResponse, PinRequest, PinResponse, ReportRequest, ReportResponse, ShardSet, member,
        shard::State,
    },
    shard_lock,
};
use quorate_store::StoreError;
use quorate_types::{SessionId, plant, planted_helper};

/// The maximum number of sets of a cluster, and of one service.
const SETS_MAX: usize = 256;
const SERVICE_SETS_MAX: usize = 16;
/// The maximum number of members of a set.
const MEMBERS_MAX: usize = 1_024;
/// The maximum number of steps in one report.
const STEPS_MAX: usize = 256;

/// Creates a set, or replaces its settings.
impl Command for DefineRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::adding(
            self.set.as_ref().map_or(&[], |set| set.name.as_bytes()),
            Retry::ByClient(&self.request_id),
            NO_STREAMS,
        )
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        if let Some(set) = &self.set {
            require(Requirement::admin(Kind::Shards, &set.name));
            // The readers of a shard set see the addresses of the instances.
            require(Requirement::read(Kind::Service, &set.service));
        }
    }

    fn audit(&self, _: &WriteBuffer<'_>, response: &Answer) -> Vec<Record> {
        match response {
            // Each member may send `if_not_exists` when it starts.
            Answer::DefineShards(DefineResponse { set: Some(set), created })
                if *created || !self.if_not_exists =>
            {
                let detail = format!("{} shards on service {}", set.shard_count, set.service);
                vec![Record::new("DefineShards", &set.name, detail)]
            }
            _ => Vec::new(),
        }
    }

    fn check(&self) -> Result<(), Refusal> {
        complete(self.set.as_ref()).map(drop)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let set = complete(self.set.as_ref()).expect(CHECKED);
        let before = rows::find_set(buffer, &set.name)?;
        let created = before.is_none();
        match before {
            None => create(buffer, &set)?,
            Some(old) if old.service != set.service || old.shard_count != set.shard_count => {
                let ShardSet { name, service, shard_count, .. } = old;
                let message = format!(
                    "shard set {name:?} has {shard_count} shards on service {service:?}, which \
                     cannot change: use these, or another name"
                );
                return Err(refusal(Reason::ShardSetExists, message)
                    .with("shard_set", name)
                    .into());
            }
            Some(old) if self.if_not_exists || old == set => {
                return done(DefineResponse { set: Some(old), created });
            }
            Some(_) => request_pass(buffer, &set.name)?,
        }
        Part::Set.write(buffer, &set.name, &[], set.encode_to_vec())?;
        done(DefineResponse { set: Some(set), created })
    }
}

/// Writes the internal rows of a new set.
fn create(buffer: &mut WriteBuffer<'_>, set: &ShardSet) -> Result<(), Error> {
    let ShardSet { name, service, .. } = set;
    let names = rows::names(buffer)?;
    if names.len() >= SETS_MAX {
        return Err(limit("the cluster", SETS_MAX, "shard sets", "delete one").into());
    }
    let sizes = names.iter().chain([name]).map(|name| (name.as_str(), 1));
    check_share(buffer, name, "shard sets", SETS_MAX, sizes)?;
    let mut sets = ServiceSets::load(buffer, service.as_bytes())?;
    if sets.names.len() >= SERVICE_SETS_MAX {
        let whose = format!("service {service:?}");
        return Err(limit(&whose, SERVICE_SETS_MAX, "shard sets", "delete one").into());
    }
    sets.names.push(name.clone());
    let names = sets.names.iter().map(String::as_str);
    check_share_of(buffer, service, name, "shard sets of one service", SERVICE_SETS_MAX, names)?;
    sets.save(buffer, service.as_bytes());
    let shards = set.shard_count;
    Control { shards, unowned: shards.into(), ..Control::default() }.save(buffer, name);
    Ok(())
}

fn limit(whose: &str, limit: usize, what: &str, advice: &str) -> Refusal {
    let message = format!("{whose} has {limit} {what}, which is the limit: {advice}");
    refusal(Reason::ShardLimit, message).with("limit", limit)
}

/// Deletes a set that is not in use. Its rows are fewer than one deletion of keys may have.
impl Command for DeleteRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::freeing(self.name.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::admin(Kind::Shards, &self.name));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("DeleteShards", &self.name, "")]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name(&self.name)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let name = &self.name;
        let set = load_set(buffer, name)?;
        if let Some(how) = find_use(buffer, &set)? {
            let message = format!("shard set {name:?} {how}");
            return Err(refusal(Reason::ShardSetInUse, message).with("shard_set", name).into());
        }
        let rows = keyspace::currents(buffer, Keyspace::Shards, &rows::shard_rows(name));
        let keys: Vec<_> = rows.map(|row| row.map(|(key, _)| key)).collect::<Result<_, _>>()?;
        // The set's own row goes last, so that watchers receive nothing after it.
        for key in keys.iter().rev() {
            buffer.delete_row(Keyspace::Shards, key)?;
        }
        cancel_pass(buffer, name)?;
        set_deadline(buffer, name, 0)?;
        buffer.delete(Control::key(name));
        let mut sets = ServiceSets::load(buffer, set.service.as_bytes())?;
        sets.names.retain(|other| other != name);
        sets.save(buffer, set.service.as_bytes());
        done(DeleteResponse {})
    }
}

/// Why a set cannot be deleted, with the next step.
fn find_use(buffer: &WriteBuffer<'_>, set: &ShardSet) -> Result<Option<String>, StoreError> {
    for MemberRow { member, .. } in rows::members(buffer, &set.name)? {
        if presence(buffer, set, &member)?.is_some() {
            return Ok(Some(format!("has the member {:?}: stop it first", member.instance_id)));
        }
    }
    for name in (0..set.shard_count).map(|number| shard_lock(&set.name, number)) {
        if lock::is_taken(buffer, &name)? {
            return Ok(Some(format!(
                "still has the lock {name:?}: wait until it ends, or break it"
            )));
        }
    }
    Ok(None)
}

/// Makes an instance a member. A full quota refuses only a new one.
impl Command for JoinRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: self.name.as_bytes(),
            retry: Retry::ByClient(&self.request_id),
            disk: Disk::UsesReserve,
            rate: Rate::Control,
            quota: QuotaCheck::ChecksItself,
            precheck: Precheck::None,
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::write(Kind::Shards, &self.name));
        require(Requirement::ShardService(&self.name));
        require_session(self.session_id, require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name(&self.name)?;
        check_text("instance_id", &self.instance_id, 1, NAME_BYTES_MAX)?;
        check_session(self.session_id)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let name = &self.name;
        let id = &self.instance_id;
        let set = load_set(buffer, name)?;
        own_session(buffer, self.session_id)?;
        check_instance(buffer, &set.service, id, self.session_id)?;
        let stored = MemberRow::load(buffer, name, id)?;
        if stored.is_none() {
            let mut control = Control::load(buffer, name)?;
            if control.members as usize >= MEMBERS_MAX {
                let whose = format!("shard set {name:?}");
                return Err(limit(&whose, MEMBERS_MAX, "members", "stop one first").into());
            }
            control.members += 1;
            control.save(buffer, name);
        }
        let mut row = stored.clone().unwrap_or_default();
        row.join(buffer, &set, self.session_id, self.reports_loads);
        row.member.instance_id.clone_from(id);
        row.observe(buffer, &set)?;
        let state = row.own_state(&set);
        // Only a pass knows whether a member outside the preferred zones is still needed.
        if (row.member.state(), state) != (member::State::Active, member::State::Standby) {
            row.enter(buffer, state);
        }
        if stored.as_ref() != Some(&row) {
            usage::check_history(buffer, name)?;
            row.save(buffer, name)?;
            request_pass(buffer, name)?;
        }
        // A member that joins again must succeed above the quota.
        if stored.is_none() {
            usage::enforce(buffer)?;
        }
        done(JoinResponse { set: Some(set) })
    }
}

fn check_session(session_id: u64) -> Result<(), Refusal> {
    if session_id == 0 { Err(invalid("`session_id` is missing")) } else { Ok(()) }
}

fn own_session(buffer: &WriteBuffer<'_>, session_id: u64) -> Result<(), Error> {
    let session = SessionId::new(session_id);
    Ok(session::load_own(buffer, session)?.map(drop).ok_or_else(|| session_not_found(session))?)
}

/// Checks that an instance is registered with a session.
fn check_instance(
    buffer: &WriteBuffer<'_>,
    service: &str,
    id: &str,
    session_id: u64,
) -> Result<(), Error> {
    let (reason, fault) =
        match keyspace::current(buffer, Keyspace::Instances, &instance_key(service, id))? {
            Some(instance) if instance.session.value() == session_id => return Ok(()),
            Some(_) => (Reason::InstanceReplaced, "is not bound to this session"),
            None => (Reason::InstanceNotFound, "does not exist"),
        };
    let message = format!(
        "instance {id:?} of service {service:?} {fault}: register it with session {session_id} first"
    );
    Err(refusal(reason, message).with("service", service).with("instance_id", id).into())
}

/// Executes the steps of moves, and records the results of loads, that still apply (rule S3).
impl Command for ReportRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            disk: Disk::UsesReserve,
            ..Policy::freeing(self.name.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::write(Kind::Shards, &self.name));
        require_session(self.session_id, require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name(&self.name)?;
        let steps = self.ready.len() + self.released.len() + self.loaded.len() + self.failed.len();
        if steps > STEPS_MAX {
            return Err(too_many("the report", steps, STEPS_MAX));
        }
        for failed in &self.failed {
            check_text("error", &failed.error, 0, ERROR_BYTES_MAX)?;
        }
        check_session(self.session_id)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let set = load_set(buffer, &self.name)?;
        own_session(buffer, self.session_id)?;
        let mut ignored = loads::record(buffer, &set, self)?;
        for grant in &self.ready {
            if !ready(buffer, &set, self.session_id, grant)? {
                ignored.push(grant.shard);
            }
        }
        for grant in &self.released {
            if !released(buffer, &set, self.session_id, grant)? {
                ignored.push(grant.shard);
            }
        }
        done(ReportResponse { ignored })
    }
}

/// Handles the report that a shard's next owner is ready: asks the owner to release it. Returns
/// whether the report still applies. No timer is set, because that of the previous step comes
/// earlier.
fn ready(
    buffer: &mut WriteBuffer<'_>,
    set: &ShardSet,
    session_id: u64,
    grant: &Grant,
) -> Result<bool, StoreError> {
    let mut row = ShardRow::load(buffer, &set.name, grant.shard)?;
    let shard = &row.shard;
    if shard.state() != State::Preparing
        || shard.next_session_id != session_id
        || shard.fencing_token != grant.fencing_token
    {
        return Ok(false);
    }
    plant!(ShardGrantedWhenReady => return grant_to_next(buffer, set, row).map(|()| true));
    row.enter(buffer, &set.name, State::Releasing)?;
    Ok(true)
}

/// Ends a grant, and grants the shard to its next owner if that member is still healthy.
fn released(
    buffer: &mut WriteBuffer<'_>,
    set: &ShardSet,
    session_id: u64,
    grant: &Grant,
) -> Result<bool, StoreError> {
    let mut row = ShardRow::load(buffer, &set.name, grant.shard)?;
    let token = grant.fencing_token;
    plant!(ShardReleaseIgnoresToken => let token = row.shard.fencing_token);
    if (row.shard.session_id, row.shard.fencing_token) != (session_id, token) {
        return Ok(false);
    }
    let next_session_id = row.shard.next_session_id;
    let next = MemberRow::load(buffer, &set.name, &row.shard.next)?;
    if let Some(next) = next.filter(|next| next.accepts(next_session_id))
        // If the next owner's instance has changed since the last pass, the next pass decides.
        && presence(buffer, set, &next.member)?.is_some_and(|presence| presence.id.revision.value() == next.revision)
    {
        row.grant(buffer, set, &next.member)?;
        request_pass(buffer, &set.name)?;
    } else {
        row.end_grant(buffer, set, End::Closed)?;
    }
    Ok(true)
}

/// Pins a shard to a member, or removes its pin.
impl Command for PinRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::adding(self.name.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::admin(Kind::Shards, &self.name));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new(
            "PinShard",
            &self.name,
            format_args!("shard {} to {:?}", self.shard, self.instance_id),
        )]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name(&self.name)?;
        check_text("instance_id", &self.instance_id, 0, NAME_BYTES_MAX)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let Self { name, shard, instance_id: id, .. } = self;
        let set = load_set(buffer, name)?;
        if *shard >= set.shard_count {
            let last = set.shard_count - 1;
            let message = format!("`shard` is {shard}; shard set {name:?} has shards 0 to {last}");
            return Err(invalid(message).into());
        }
        if !id.is_empty() && MemberRow::load(buffer, name, id)?.is_none() {
            let message =
                format!("shard set {name:?} has no member {id:?}: name one that has joined");
            let refused = refusal(Reason::InstanceNotFound, message).with("service", &set.service);
            return Err(refused.with("instance_id", id).into());
        }
        let mut row = ShardRow::load(buffer, name, *shard)?;
        if row.shard.pin != *id {
            usage::check_history(buffer, name)?;
            row.shard.pin.clone_from(id);
            row.save(buffer, name)?;
            request_pass(buffer, name)?;
        }
        done(PinResponse {})
    }
}

planted_helper! {
    fn grant_to_next(buffer: &mut WriteBuffer<'_>, set: &ShardSet, mut row: ShardRow) -> Result<(), StoreError> {
        let next = MemberRow::load(buffer, &set.name, &row.shard.next)?.unwrap_or_default().member;
        let session_id = row.shard.next_session_id;
        row.grant(buffer, set, &quorate_proto::shard::v1::Member { session_id, ..next })?;
        request_pass(buffer, &set.name)
    }
}
