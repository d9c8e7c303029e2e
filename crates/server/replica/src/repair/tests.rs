//! Repairs among members whose engines are damaged.

mod group;

use std::collections::BTreeSet;

use self::group::{Group, LAST, request, value};
use super::{
    Context, Repair, RepairEvent, RepairJobs, RepairLimits, WorkerJob,
    fetch::Fetch,
    ranges,
    rebuild::Rebuild,
    reports::{Inputs, Reports},
};
use crate::{Support, members::levels::Levels};
use quorate_proto::raft::v1::{
    RepairRequest,
    repair_request::{self as wire, Condition, Content, Page, Part, Row, page::Outcome},
};
use quorate_proto::{
    command::v1::command::Op,
    kv::v1::{DeleteRangeRequest, PutRequest},
};
use quorate_raft::Membership;
use quorate_store::{Batch, Damage};
use quorate_types::{Duration, Instant, KeyRange, LogIndex, NodeId};

fn text(group: &Group, id: u64) -> &str {
    &group.members[&id].repair.status().text
}

fn retained(group: &Group) -> Vec<Vec<u64>> {
    group.members.values().map(group::Member::retained).collect()
}

#[test]
fn members_that_all_stop_at_different_indexes_and_cannot_replay_repair_each_other() {
    for indexes in [&[110, 125, 155][..], &[155, 104, 125, 140, 110]] {
        let mut group = Group::of(indexes.len() as u64);
        group.persist_at(indexes);
        // No entry can be applied or replayed without the remembered requests.
        for (id, member) in &mut group.members {
            member.restart_damaged([request(15 * id), value(7 + 15 * id)]);
        }
        group.heals();
        assert!(group.members.values().all(|member| member.completed == ["rows"]));
    }
}

#[test]
fn stopped_members_repair_each_other_although_each_log_has_unreadable_entries() {
    let mut group = Group::of(3);
    group.persist_at(&[118, 125, 155]);
    for (id, member) in &mut group.members {
        member.restart_damaged([request(15 * id)]);
        member.unreadable = (0..LAST).filter(|index| index % 7 == *id).collect();
    }
    group.heals();
}

#[test]
fn a_member_whose_log_was_cut_behind_its_base_serves_rows_with_the_entries_of_another() {
    let mut group = Group::of(2);
    group.persist_at(&[118, 155]);
    for (id, member) in &mut group.members {
        member.restart_damaged([request(15 * id)]);
    }
    group.member(2).origin = 155;
    group.heals();
}

#[test]
fn stopped_members_repair_each_other_although_a_short_disk_has_left_them_no_common_base() {
    for indexes in [&[110, 112][..], &[104, 110, 112]] {
        let mut group = Group::of(indexes.len() as u64);
        let last = indexes.len() as u64;
        (1..last).for_each(|id| group.member(id).repair.set_disk_short(true));
        group.persist_at(indexes);
        assert_eq!(retained(&group).concat(), [100], "only the last member has a base");
        for (id, member) in &mut group.members {
            // Of three, only the first can read the rows that the others lack.
            member.restart_damaged([request(if *id == 1 { 15 } else { 45 })]);
            (member.origin, member.may_rebuild) = (100, true);
        }
        group.heals();
        assert_eq!(group.member(last).completed, ["rows"]);
    }
}

#[test]
fn a_stuck_member_rebuilds_its_block_from_one_without_a_base_that_still_applies_entries() {
    let mut group = Group::of(2);
    group.members.values_mut().for_each(|member| member.repair.set_disk_short(true));
    group.persist_at(&[110, 125]);
    group.member(1).restart_damaged([request(15)]);
    group.member(2).restart_damaged([value(120)]);
    group.members.values_mut().for_each(|member| member.origin = member.applied());
    group.member(1).may_rebuild = true;
    group.heals();
}

#[test]
fn a_member_rebuilds_its_block_from_an_intact_one_that_waits_for_its_snapshot() {
    let mut group = Group::of(2);
    group.persist_at(&[125, 110]);
    group.member(1).restart_damaged([request(15)]);
    group.member(1).commit = LAST;
    group.member(1).may_rebuild = true;
    group.until("the first is repaired", |group| group.members[&1].completed == ["rows"]);
    assert_eq!(group.member(2).applied(), 110);
    group.heals();
}

fn range(start: u8, end: u8) -> KeyRange {
    KeyRange { start: vec![start].into(), end: Some(vec![end].into()) }
}

/// The page for a fetch: its first key, as one row of 1,000 bytes.
fn page_of_one_row(fetch: &wire::Fetch) -> Page {
    let key = fetch.ranges[0].start[0];
    let rows = vec![Row { key: vec![key].into(), value: vec![0; 1_000].into() }];
    let parts = vec![Part { range: Some(ranges::to_wire(&range(key, key + 1))), rows }];
    Page { index: fetch.index, outcome: Outcome::Read.into(), parts, next: vec![key + 1].into() }
}

#[test]
fn a_replay_gets_the_range_that_it_needs_although_the_damage_exceeds_a_round() {
    let (own_id, peer, now) = (NodeId::new(1), NodeId::new(2), Instant::from_nanos(1));
    let (membership, levels) =
        (Membership::of([own_id, peer]), Levels::new(own_id, Support::capped_at(0), 1));
    let (term, applied, origin) = Default::default();
    let context =
        Context { now, own_id, term, applied, origin, membership: &membership, levels: &levels };
    let from_peer = |content| {
        let condition = Some(Condition { applied_index: 100, ..Condition::default() });
        let message = RepairRequest { condition, content, ..RepairRequest::default() };
        RepairEvent::Message { from: peer, message }
    };
    let damaged = [range(0, 10), range(20, 23)];
    for needed in &damaged {
        let limits = RepairLimits { round_bytes: 4_000, ..RepairLimits::default() };
        let mut repair = Repair::new(limits, applied);
        let damage = damaged.clone().map(|range| Damage { range, reason: String::new() });
        let lacks = Some((LogIndex::new(50), needed.clone()));
        let served = RepairEvent::Served { to: peer, page: Page::default(), lacks };
        let mut events = vec![RepairEvent::Damage(damage.into()), from_peer(None), served];
        let mut patched = Vec::new();
        while !events.is_empty() {
            let mut jobs = RepairJobs::default();
            events.drain(..).for_each(|event| repair.handle(&context, event, &mut jobs));
            repair.step(&context, &mut jobs);
            for (_, message) in jobs.messages {
                if let Some(Content::Fetch(fetch)) = message.content {
                    events.push(from_peer(Some(Content::Page(page_of_one_row(&fetch)))));
                }
            }
            for job in jobs.work {
                if let WorkerJob::Patch(_, parts) = job {
                    patched.extend(parts.into_iter().map(|part| part.range));
                }
            }
        }
        let missing = |rest: Vec<_>, part| ranges::subtract(&rest, part);
        assert_eq!(patched.iter().fold(vec![needed.clone()], missing), []);
    }
}

#[test]
fn a_rebuild_reaches_the_damage_after_a_range_that_is_too_large_for_one_fetch() {
    let (own_id, peer, now) = (NodeId::new(1), NodeId::new(2), Instant::from_nanos(1));
    let (membership, levels) =
        (Membership::of([own_id, peer]), Levels::new(own_id, Support::capped_at(0), 1));
    let (term, applied, origin) = Default::default();
    let context =
        Context { now, own_id, term, applied, origin, membership: &membership, levels: &levels };
    let condition = Condition { damaged: true, ..Condition::default() };
    let inputs = Inputs {
        context: &context,
        limits: &RepairLimits { round_bytes: 4_000, ..RepairLimits::default() },
        reports: &Reports([(peer, (now, condition))].into()),
        damage: &[range(0, 10), range(20, 23)],
        majority: &BTreeSet::new(),
    };
    let (mut rebuild, mut fetches) = (Rebuild::default(), Vec::new());
    for _ in 0..50 {
        let mut jobs = RepairJobs::default();
        rebuild.step(&inputs, &mut jobs);
        for (_, message) in jobs.messages {
            let Some(Content::Fetch(fetch)) = message.content else { panic!() };
            rebuild.on_page(now, peer, &page_of_one_row(&fetch));
        }
        for job in jobs.work {
            let WorkerJob::Rebuild(rows) = job else { panic!("{job:?}") };
            fetches.push(Vec::from_iter(rows.iter().map(|row| row.0[0])));
            rebuild.on_rebuilt(now);
        }
    }
    assert_eq!(fetches.last().unwrap(), &[20, 21, 22], "the second range is whole: {fetches:?}");
    assert!(fetches.len() <= 5 && fetches.iter().all(|keys| keys.len() <= 4), "{fetches:?}");
}

#[test]
fn a_repair_continues_after_all_members_restart_in_the_middle() {
    for turns in 1..12 {
        let mut group = Group::of(3);
        group.persist_at(&[110, 125, 155]);
        for (id, member) in &mut group.members {
            member.restart_damaged([request(15 * id)]);
            member.commit = LAST;
        }
        group.pass_for(Duration::from_millis(40 * turns));
        for (id, member) in &mut group.members {
            member.restart_damaged([value(50 + 10 * id)]);
        }
        group.heals();
    }
}

#[test]
fn a_range_comes_in_pieces_from_the_members_that_can_read_them() {
    let mut group = Group::of(3);
    group.member(1).restart_damaged((20..60).map(value));
    group.member(2).restart_damaged((20..35).map(value));
    group.member(3).restart_damaged((45..60).map(value));
    group.heals();
    assert!(group.members.values().all(|member| member.completed == ["rows"]));
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn the_rows_of_a_pending_deletion_of_long_keys_are_repaired() {
    let mut group = Group::of(2);
    let mark = |index: u64| format!("LONG-{index}");
    // Together they exceed what one entry deletes itself.
    for index in 102..107 {
        let key = format!("long-{index}{}{}", "k".repeat(1_000_000), mark(index)).into();
        group.replace(index, Op::Put(PutRequest { key, ..PutRequest::default() }));
    }
    let (key, range_end) = ("long".into(), "m".into());
    group
        .replace(107, Op::DeleteRange(DeleteRangeRequest { key, range_end, ..Default::default() }));
    group.persist_at(&[107, 110]);
    assert!(!group.member(1).machine.head().kv.deleting_from.is_zero());
    // Only in its row is the key followed by its revision, 105. The list of segments has it too.
    group.member(1).restart_damaged([mark(106) + "\0\0\0\0\0\0\0\x69"]);
    group.heals();
    assert_eq!(group.member(1).completed, ["rows"]);
}

#[test]
fn one_read_leads_to_the_repair_of_all_damage_in_few_rounds() {
    let mut group = Group::of(3);
    group.persist_at(&[110, 190, 190]);
    group.member(1).restart_damaged((2..100).step_by(4).map(value));
    group.until("it is repaired", |group| !group.members[&1].completed.is_empty());
    assert!(group.member(1).rounds <= 2, "{} rounds", group.member(1).rounds);
    assert_eq!(group.member(1).applied(), 110, "the rows are those of its own index");
    group.heals();
}

#[test]
fn rows_without_any_copy_are_named_and_never_invented() {
    for (size, reason) in [(3, "no member has a copy: "), (1, "no peer to repair them from: ")] {
        let mut group = Group::of(size);
        group.persist_at(&[110, 125, 155]);
        group.members.values_mut().for_each(|member| member.restart_damaged([value(40)]));
        group.until("all report it", |group| (1..=size).all(|id| text(group, id).contains(reason)));
        assert!(text(&group, 1).contains("revision"), "{}", text(&group, 1));
        group.members.values_mut().for_each(|member| member.commit = LAST);
        group.pass_for(Duration::from_secs(20));
        for member in group.members.values() {
            assert_eq!(member.applied(), LAST, "entries that do not need the rows are applied");
            assert!(!member.repair.status().lost.is_empty() && member.completed.is_empty());
            assert!(member.machine.store().scan(&[], None).any(|row| row.is_err()));
        }
    }
}

#[test]
fn rows_are_not_lost_while_an_absent_member_may_have_them() {
    let mut group = Group::of(3);
    group.member(3).is_up = false;
    (1..=2).for_each(|id| group.member(id).restart_damaged([request(40)]));
    group.pass_for(Duration::from_secs(20));
    assert!(text(&group, 1).starts_with("waits for a member"), "{}", text(&group, 1));
    assert_eq!(group.member(1).repair.status().lost, []);
    group.member(3).is_up = true;
    group.heals();
}

#[test]
fn a_member_that_is_older_than_all_bases_gets_a_snapshot_once_a_member_is_intact() {
    let mut group = Group::of(3);
    group.persist_at(&[110, 190, 190]);
    for (id, member) in &mut group.members {
        member.restart_damaged([request(30 * id)]);
        member.origin = member.applied();
    }
    group.heals();
    let kinds = Vec::from_iter(group.members.values().map(|member| &member.completed[..]));
    assert_eq!(kinds, [["snapshot"], ["rows"], ["rows"]]);
}

#[test]
fn an_outvoted_member_serves_no_rows_and_takes_the_state_of_the_majority() {
    let mut group = Group::of(3);
    let wrong = Batch { rows: vec![(b"\x14wrong"[..].into(), Some("row".into()))] };
    group.member(2).machine.store().commit(wrong).unwrap();
    let verdict = |sources: &[u64]| RepairEvent::Verdict {
        is_outvoted: true,
        sources: sources.iter().copied().map(NodeId::new).collect(),
    };
    group.member(2).events.push(verdict(&[]));
    group.member(3).is_up = false;
    group.member(1).restart_damaged([value(40)]);
    group.pass_for(Duration::from_secs(20));
    assert!(group.member(1).repair.status().is_damaged && group.member(2).completed.is_empty());
    group.member(3).is_up = true;
    group.member(2).events.push(verdict(&[3]));
    group.until("it is replaced", |group| group.members[&2].completed == ["snapshot"]);
    assert_eq!(group.member(2).applied(), 100, "the snapshot was not ahead");
    group.heals();
}

#[test]
fn all_members_retain_the_same_base_and_wait_a_while_for_one_that_lags() {
    let mut group = Group::of(3);
    assert_eq!(retained(&group), [[100]; 3], "an idle cluster keeps no old rows");
    group.persist_at(&[125, 131, 155]);
    assert_eq!(retained(&group), [[119]; 3]);
    group.persist_at(&[125, 185, 190]);
    group.pass_for(Duration::from_secs(30));
    assert_eq!(retained(&group), [[119]; 3]);
    group.pass_for(Duration::from_secs(35));
    assert_eq!(retained(&group), [[119], [179], [179]]);
    group.member(2).repair.set_disk_short(true);
    group.pass_for(Duration::from_secs(1));
    assert_eq!(group.member(2).retained(), [0; 0]);
}

#[test]
fn a_member_that_misses_the_base_of_an_idle_cluster_retains_it_later() {
    let mut group = Group::of(3);
    group.pause_after(101);
    group.member(1).is_up = false;
    group.persist_at(&[101; 3]);
    assert_eq!(retained(&group), [[100], [101], [101]]);
    group.member(1).is_up = true;
    group.persist_at(&[103, 105, 107]);
    assert_eq!(retained(&group), [[101]; 3]);
}

#[test]
fn a_restart_that_loses_the_next_base_leaves_the_members_a_common_one() {
    for is_damaged in [true, false] {
        let mut group = Group::of(2);
        group.persist_at(&[110, 125]);
        group.member(2).restart();
        group.persist_at(&[127, 125]);
        assert_eq!(retained(&group), [vec![100, 119], vec![100]]);
        if is_damaged {
            for (id, member) in &mut group.members {
                member.restart_damaged([request(15 * id)]);
            }
            group.heals();
        } else {
            group.persist_at(&[155, 158]);
            assert_eq!(retained(&group), [[149]; 2], "the next anchor replaces it");
        }
    }
}

#[test]
fn members_that_all_stop_at_different_indexes_just_after_a_purge_repair_each_other() {
    let mut group = Group::of(3);
    let stores = Vec::from_iter(group.members.values().map(|one| one.machine.store().clone()));
    let set = |value: Option<&'static str>| {
        let rows = vec![(b"\xf0"[..].into(), value.map(Into::into))];
        stores.iter().for_each(|store| store.commit(Batch { rows: rows.clone() }).unwrap());
    };
    set(Some("SECRET"));
    group.persist_at(&[102; 3]);
    set(None);
    group.persist_at(&[105, 107, 109]);
    // A replay reads the base with the secret.
    let content = Some(Content::Fetch(wire::Fetch { index: 104, ranges: Vec::new() }));
    let message = RepairRequest { condition: Some(Condition::default()), content, identity: None };
    group.member(2).events.push(RepairEvent::Message { from: NodeId::new(3), message });

    assert!(stores.iter().all(|store| (0..200).any(|_| store.merge_for_purge(1).unwrap())));
    let waits = |member: &group::Member| member.repair.needs_base_through(LogIndex::new(109));
    assert!(group.members.values().all(waits));
    group.request_anchor(112);
    group.members.iter_mut().for_each(|(id, member)| member.commit = 112 + 2 * id);
    group.until("the base has moved", |group| !group.members.values().any(waits));
    for (id, member) in &mut group.members {
        assert!((0..200).any(|_| member.machine.store().purge(1).unwrap()));
        assert!(!member.files.holds(b"SECRET"));
        member.restart_damaged([request(15 * id)]);
        member.origin = 109;
    }
    assert_eq!(retained(&group), [[111]; 3]);
    group.heals();
    assert!(group.members.values().all(|member| member.completed == ["rows"]));
}

#[test]
fn only_rows_of_the_asked_index_range_and_member_are_taken() {
    let range = |start: &'static str, end: &'static str| KeyRange {
        start: start.into(),
        end: Some(end.into()),
    };
    let page = |index, range: KeyRange, key: &'static str| Page {
        index,
        outcome: Outcome::Read.into(),
        parts: vec![Part {
            range: Some(ranges::to_wire(&range)),
            rows: vec![Row { key: key.into(), value: "v".into() }],
        }],
        next: "c".into(),
    };
    let (now, asked) = (Instant::ZERO, NodeId::new(2));
    let mut fetch = Fetch::new(now, LogIndex::new(7), vec![range("b", "e")]);
    assert!(!fetch.step(now, &[asked], &mut RepairJobs::default()));
    fetch.on_page(now, asked, &page(8, range("b", "c"), "b"));
    fetch.on_page(now, NodeId::new(3), &page(7, range("b", "c"), "b"));
    fetch.on_page(now, asked, &page(7, range("a", "c"), "b"));
    fetch.on_page(now, asked, &page(7, range("b", "c"), "d"));
    assert_eq!(fetch.parts, []);
    (0..2).for_each(|_| fetch.on_page(now, asked, &page(7, range("b", "c"), "b")));
    assert_eq!((fetch.parts.len(), fetch.missing), (1, vec![range("c", "e")]));
}
