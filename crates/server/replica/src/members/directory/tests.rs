//! Whom a directory accepts, and at which addresses it knows the members.

use uuid::Uuid;

use super::*;

fn directory(cluster: Option<u128>) -> Directory {
    let known = |disk: Option<u128>| Peer {
        incarnation: disk.map(|disk| Incarnation::new(Uuid::from_u128(disk))),
        ..Peer::default()
    };
    let peers = BTreeMap::from([
        (NodeId::new(1), known(Some(11))),
        (NodeId::new(2), known(Some(12))),
        (NodeId::new(3), known(None)),
    ]);
    let cluster = cluster.map(|id| ClusterId::new(Uuid::from_u128(id)));
    let disk = Incarnation::new(Uuid::from_u128(11));
    Directory::new(NodeId::new(1), disk, String::new(), String::new(), cluster, peers)
}

fn identity(from: u64, disk: u128, cluster: &str) -> Identity {
    Identity {
        cluster_id: cluster.into(),
        from_node: from,
        to_node: 1,
        incarnation: Uuid::from_u128(disk).to_string(),
        ..Identity::default()
    }
}

#[test]
fn nodes_that_were_restored_from_different_files_do_not_found_a_cluster_together() {
    let restored = |cluster: Option<u128>, from: &str| {
        let directory = directory(cluster);
        directory.set_restored_from(from.to_owned());
        directory
    };
    let asks = |directory: &Directory, cluster: &str, from: &str| {
        let restored_from = from.to_owned();
        directory
            .check(Some(&Identity { restored_from, ..identity(3, 13, cluster) }))
            .map_err(String::from)
    };
    assert!(asks(&restored(None, "aa"), "", "aa").is_ok());
    let message = asks(&restored(None, "aa"), "", "bb").expect_err("another file");
    assert!(message.contains("backup bb") && message.contains("another one, aa"), "{message}");
    let message = asks(&restored(None, "aa"), "", "").expect_err("not restored");
    assert!(
        message.contains("node 1 was restored") && message.contains("node 3 was not"),
        "{message}"
    );
    let message = asks(&directory(None), "", "bb").expect_err("not restored here");
    assert!(
        message.contains("node 3 was restored") && message.contains("node 1 was not"),
        "{message}"
    );

    let ours = Uuid::from_u128(7).to_string();
    assert!(asks(&restored(None, "aa"), &ours, "").is_err(), "the old cluster, still alive");
    assert!(asks(&directory(Some(7)), "", "aa").is_err(), "a stray founder");
    assert!(asks(&restored(Some(7), "aa"), "", "aa").is_ok(), "a founder that comes late");
    assert!(asks(&restored(Some(7), "aa"), &ours, "").is_ok(), "ids agree: that is enough");
}

#[test]
fn nodes_that_were_founded_with_different_lists_refuse_each_other() {
    let founded = |cluster: Option<u128>| {
        let directory = directory(cluster);
        directory.start_with([1, 2, 3].map(NodeId::new).into());
        directory
    };
    let asks = |directory: &Directory, cluster: &str, voters: &[u64]| {
        let voters = voters.to_vec();
        directory
            .check(Some(&Identity { voters, ..identity(3, 13, cluster) }))
            .map_err(String::from)
    };
    assert!(asks(&founded(None), "", &[1, 2, 3]).is_ok());
    assert!(asks(&founded(Some(7)), "", &[1, 2, 3]).is_ok(), "a founder that comes late");
    for directory in [founded(None), founded(Some(7))] {
        let message = asks(&directory, "", &[3]).expect_err("another list");
        assert!(message.contains("node 3 alone") && message.contains("nodes 1, 2, 3"), "{message}");
    }
    let ours = Uuid::from_u128(7).to_string();
    assert!(asks(&founded(Some(7)), &ours, &[3]).is_ok(), "ids agree: that is enough");
}

#[test]
fn rule_20_a_wiped_disk_is_not_taken_for_the_one_before_it() {
    let directory = directory(Some(7));
    assert!(directory.check(Some(&identity(2, 12, ""))).is_ok());
    let message =
        directory.check(Some(&identity(2, 99, ""))).expect_err("another disk").to_string();
    assert!(message.contains("wiped or replaced"), "{message}");
    assert!(directory.check(Some(&identity(3, 99, ""))).is_ok(), "not registered yet");
}

#[test]
fn rule_20_a_member_remembers_the_disk_that_introduced_itself() {
    let (old, new) = (identity(3, 13, ""), identity(3, 99, ""));
    let member = directory(None);
    member.meet(&old);
    member.meet(&new);
    assert!(member.check(Some(&old)).is_ok() && member.check(Some(&new)).is_err());
    let restarted = directory(None);
    restarted.remember(member.disks());
    assert!(restarted.check(Some(&old)).is_ok() && restarted.check(Some(&new)).is_err());
}

#[test]
fn rule_20_a_member_votes_once_more_than_half_of_the_others_remember_its_disk() {
    for (voters, needed) in [(1, 0), (2, 1), (3, 2), (4, 2), (5, 3)] {
        let member = directory(None);
        member.start_with((1..=voters).map(NodeId::new).collect());
        member.remember(Disks::new());
        for other in 2..2 + needed {
            assert!(!member.may_vote(), "{other} of {voters}");
            member.accepted_by(NodeId::new(other));
        }
        assert!(member.may_vote(), "{needed} of {voters}");
    }
}

#[test]
fn rule_20_a_late_founder_votes_once_the_log_has_registered_its_disk() {
    let start = |disks| {
        let member = directory(None);
        member.start_with((1..=5).map(NodeId::new).collect());
        member.remember(disks);
        member
    };
    let registration = |disk| {
        let incarnation = Uuid::from_u128(disk).to_string();
        [RegisterMember { node_id: 1, incarnation, ..RegisterMember::default() }]
    };
    let member = start(Disks::new());
    // Founders 2 and 3 were removed.
    member.accepted_by(NodeId::new(4));
    member.accepted_by(NodeId::new(5));
    member.registered(&registration(99));
    assert!(!member.may_vote(), "the log names another disk");
    member.registered(&registration(11));
    assert!(member.may_vote());
    assert!(start(member.disks()).may_vote(), "even if the state was not durable yet");
}

#[test]
fn a_node_is_registered_once_the_log_names_its_disk() {
    let directory = directory(None);
    assert!(!directory.is_registered(), "its own word is not enough");
    let member = |node_id, disk: u128| RegisterMember {
        node_id,
        incarnation: Uuid::from_u128(disk).to_string(),
        ..RegisterMember::default()
    };
    directory.registered(&[member(2, 12)]);
    assert!(!directory.is_registered());
    directory.registered(&[member(1, 99), member(2, 12)]);
    assert!(!directory.is_registered(), "another disk");
    directory.registered(&[member(1, 11), member(2, 12)]);
    assert!(directory.is_registered());
}

#[test]
fn strangers_and_foreign_clusters_are_refused() {
    let directory = directory(Some(7));
    let ours = Uuid::from_u128(7).to_string();
    assert!(directory.check(Some(&identity(2, 12, &ours))).is_ok());
    assert!(directory.check(None).is_err());
    assert!(directory.check(Some(&identity(9, 1, ""))).is_err());
    assert!(directory.check(Some(&identity(9, 1, &ours))).is_ok(), "it may have joined meanwhile");
    assert!(directory.check(Some(&identity(1, 11, &ours))).is_err(), "itself");
    let foreign = Uuid::from_u128(8).to_string();
    assert!(directory.check(Some(&identity(2, 12, &foreign))).is_err());
    assert!(directory.check(Some(&identity(2, 12, "nonsense"))).is_err());
    let astray = Identity { to_node: 2, ..identity(2, 12, &ours) };
    assert!(directory.check(Some(&astray)).is_err());
}
