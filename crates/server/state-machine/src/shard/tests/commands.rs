//! What the commands refuse, what a deletion leaves, and who may do what.

use super::*;
use crate::{Keyspace, Names, RequiredAccess, core::Table, shard_event};
use quorate_proto::{
    auth::v1::{self as auth, Access, Kind},
    lock::v1::{AcquireRequest, ListRequest as ListLocks},
    shard::v1::{DeleteRequest, ListRequest, shard_event::Change},
};

fn named(name: &str) -> ShardSet {
    ShardSet { name: name.into(), ..settings(2) }
}

#[test]
fn settings_are_bounded_and_only_some_can_change() {
    let mut f = Fleet::new(settings(2), &[]);
    for set in [
        settings(0),
        settings(4_097),
        named("a\0"),
        ShardSet { moves_max: 257, ..settings(2) },
        ShardSet { hand_over_timeout: seconds(0), ..settings(2) },
        ShardSet { restart_grace: seconds(-1), ..settings(2) },
        ShardSet { lock_delay: seconds(61), ..settings(2) },
    ] {
        f.refused(define(set), Reason::InvalidArgument);
    }
    f.refused(define(settings(3)), Reason::ShardSetExists);
    f.refused(define(ShardSet { service: "other".into(), ..settings(2) }), Reason::ShardSetExists);
    for (if_not_exists, moves_max) in [(true, 8), (false, 1)] {
        let set = Some(ShardSet { moves_max: 1, ..settings(2) });
        f.ok(Op::DefineShards(DefineRequest { set, if_not_exists, ..Default::default() }));
        assert_eq!(f.describe().set.unwrap().moves_max, moves_max);
    }
}

#[test]
fn sets_are_limited_and_listed_in_pages() {
    let mut f = Fleet::new(settings(2), &[]);
    let on =
        |n: u32| define(ShardSet { service: (n / 16).to_string(), ..named(&format!("{n:03}")) });
    for n in 0..255 {
        f.ok(on(n));
        if n == 15 {
            f.refused(define(ShardSet { service: "0".into(), ..named("x") }), Reason::ShardLimit);
        }
    }
    f.refused(on(255), Reason::ShardLimit);
    let page = |page_token: &str| {
        let (prefix, page_token) = ("01".into(), page_token.into());
        let request = ListRequest { prefix, page_size: 6, page_token, stale: false };
        let page = f.h.view().shard_sets(&request).unwrap();
        format!("{} {}", page.sets.len(), page.next_page_token)
    };
    assert_eq!(["", "015", "z"].map(page), ["6 015", "4 ", "0 "]);
}

#[test]
fn only_an_instance_of_the_session_joins_and_only_a_member_gets_a_pin() {
    let mut f = Fleet::new(settings(2), &["a"]);
    let other = f.open_session();
    f.refused(join("none", "a", other), Reason::ShardSetNotFound);
    f.refused(join(NAME, "a", 999), Reason::SessionNotFound);
    f.refused(join(NAME, "b", other), Reason::InstanceNotFound);
    f.refused(join(NAME, "a", other), Reason::InstanceReplaced);
    f.refused(pin(0, "b"), Reason::InstanceNotFound);
    f.refused(pin(2, "a"), Reason::InvalidArgument);
    let acquire = AcquireRequest { name: "shard/free".into(), ..Default::default() };
    f.refused(Op::Acquire(acquire), Reason::InvalidArgument);
    let before = f.h.state();
    f.ok(join(NAME, "a", f.sessions["a"]));
    assert!(f.h.state() == before, "a repeated join changes nothing");
}

#[test]
fn a_set_is_deleted_only_when_it_is_unused_and_leaves_no_timer() {
    let delete = || Op::DeleteShards(DeleteRequest { name: NAME.into(), ..Default::default() });
    let mut f = Fleet::new(settings(2), &["a"]);
    f.refused(delete(), Reason::ShardSetInUse);
    // The member is absent, but its session still holds the locks.
    f.ok(Op::Register(instance("a", 0)));
    f.wait(100);
    f.refused(delete(), Reason::ShardSetInUse);
    f.stop("a");
    let changes = f.h.apply(delete()).changes;
    assert!(changes.iter().all(|change| change.keyspace == Keyspace::Shards));
    let events: Vec<_> = changes.iter().filter_map(|change| shard_event(change)?.change).collect();
    assert_eq!(events, [Change::RemovedMember("a".into()), Change::Deleted(true)]);
    let tables = [Table::Timer, Table::ShardSet, Table::ShardService].map(|table| table as u8);
    assert!(f.h.state().keys().all(|key| !tables.contains(&key[0])));
    f.refused(delete(), Reason::ShardSetNotFound);
}

impl Fleet {
    fn enforce(&mut self) {
        let mode = auth::Mode::Enforce.into();
        self.ok(Op::InitAuth(auth::InitRequest { secret: secret("admin"), ttl: None, mode }));
    }

    /// Continues as a new user with these grants.
    fn act_with(&mut self, user: &str, grants: Vec<auth::Grant>) {
        self.h.actor = None;
        let (name, roles) = (user.to_owned(), vec![user.to_owned()]);
        let role = auth::CreateRoleRequest { name: name.clone(), grants, ..Default::default() };
        self.ok(Op::CreateRole(role));
        self.ok(Op::CreateUser(auth::CreateUserRequest { name, roles, ..Default::default() }));
        self.h.actor = Some(self.h.view().rights_of_user(user).expect("it is read").actor());
    }

    fn usage(&self) -> u64 {
        let mut page = self.h.view().namespaces(&Default::default()).expect("it is read");
        page.namespaces.remove(0).usage.unwrap_or_default().bytes
    }
}

fn secret(token: &str) -> Option<auth::Secret> {
    Some(auth::Secret { sha256: format!("{token:32}").into(), scram: None })
}

/// The set `shop/carts` and the set `shop`, whose locks have the prefix `shard/shop/` too.
fn with_two_sets() -> Fleet {
    let mut f = Fleet::new(settings(2), &["a"]);
    f.ok(define(named("shop")));
    f.ok(join("shop", "a", f.sessions["a"]));
    f.wait(100);
    f.enforce();
    f
}

#[test]
fn a_grant_covers_the_locks_of_its_sets_and_of_no_other() {
    let mut f = with_two_sets();
    let read = Access::Read;
    for (user, grant, expected) in [
        ("one", auth::Grant::exact(read, Kind::Shards, "shop"), [true, false]),
        ("two", auth::Grant::on_prefix(read, Kind::Shards, "shop/"), [false, true]),
        ("three", auth::Grant::on_prefix(read, Kind::Lock, "s"), [false, false]),
        ("four", auth::Grant::on_prefix(read, Kind::Lock, ""), [true, true]),
    ] {
        f.act_with(user, vec![grant]);
        let rights = std::sync::Arc::new(f.h.view().rights_of_user(user).unwrap());
        let view = f.h.view().for_viewer(rights.clone());
        let listed = view.locks(&ListLocks::default()).unwrap().locks;
        let locks = [shard_lock("shop", 1), shard_lock(NAME, 1)];
        assert_eq!(locks.each_ref().map(|name| rights.may_read(Kind::Lock, name)), expected);
        assert_eq!(locks.map(|name| listed.iter().any(|lock| lock.name == name)), expected);
        let both = RequiredAccess::new(read, Kind::Lock, Names::prefix("shard/shop/"));
        assert_eq!(rights.allows(&both), expected == [true, true], "{user}");
    }
}

#[test]
fn a_join_needs_write_on_the_service_and_a_report_its_own_session() {
    let mut f = with_two_sets();
    let write = |kind| auth::Grant::exact(Access::Write, kind, NAME);
    f.act_with("one", vec![write(Kind::Shards)]);
    let session_id = f.open_session();
    f.refused(join(NAME, "a", session_id), Reason::PermissionDenied);
    f.act_with("two", vec![write(Kind::Shards), write(Kind::Service)]);
    f.start("b");
    f.refused(pin(0, "b"), Reason::PermissionDenied);
    let foreign = ReportRequest { name: NAME.into(), session_id, ..Default::default() };
    f.refused(Op::ReportShards(foreign), Reason::SessionNotFound);
    f.wait(100);
    let rights = std::sync::Arc::new(f.h.view().rights_of_user("two").unwrap());
    f.h.actor = None;
    assert_eq!(f.settle(), "b a");
    let session = quorate_types::SessionId::new(f.sessions["b"]);
    assert_eq!(f.h.view().for_viewer(rights).may_renew(session).unwrap(), Some(true));
}

#[test]
fn a_full_quota_refuses_only_new_members_and_all_usage_is_returned() {
    let mut f = with_two_sets();
    let session_id = f.open_session();
    f.ok(Op::Register(instance("b", session_id)));
    let (name, quotas) =
        ("shop".into(), Some(auth::Quotas { bytes: Some(1), ..Default::default() }));
    f.ok(Op::CreateNamespace(auth::CreateNamespaceRequest { name, quotas, ..Default::default() }));
    f.refused(join(NAME, "b", session_id), Reason::QuotaExceeded);
    f.ok(join(NAME, "a", f.sessions["a"]));
    let shard = f.shard(0);
    assert!(f.report(shard.session_id, true, &shard));
    assert_eq!(f.settle(), "a a");

    f.sessions.insert("b".into(), session_id);
    f.stop("a");
    f.stop("b");
    assert!(f.usage() > 0);
    f.ok(Op::DeleteShards(DeleteRequest { name: NAME.into(), ..Default::default() }));
    assert_eq!(f.usage(), 0);
}
