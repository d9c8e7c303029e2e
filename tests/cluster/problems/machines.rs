//! The rows in which a node's disk, memory, settings, clock or certificate is wrong.
//!
//! A test cannot fill the shared disk, so it raises `min_free_disk`; the entries name that cause too.

use std::{fs, time::Duration};

use quorate::{client::Append, pb::cluster::v1::ProblemCode as Code};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustix::fs::statvfs;

use super::case::{Case, FAILS, Mended, SUCCEEDS};
use crate::{
    PROGRAM,
    disk::{
        rot::make_unreadable,
        scrub::{EVENTS, alter},
    },
    eventually,
    failures::{failover::same_state, stored_log::metric},
    load::{events, request},
};

const MIB: u64 = 1 << 20;
const DAY: Duration = Duration::from_secs(86_400);

fn free_bytes(case: &Case) -> u64 {
    let disk = statvfs(case.file("")).expect("a file system");
    disk.f_bavail * disk.f_frsize
}

/// Follows the entry of a problem with disk space.
async fn lower_the_limit(mut case: Case) -> Mended {
    case.follow("settings.toml").await;
    case.follow("STREAM").await;
    case.configure("min_free_disk = '256MiB'");
    case.goes().await
}

pub(super) async fn the_disk_is_full() -> Mended {
    let mut case = Case::start(1).await;
    case.configure("min_free_disk = '1000TiB'");
    case.appears(Code::DiskFull, "1", FAILS).await;
    lower_the_limit(case).await
}

pub(super) async fn only_the_reserve_is_left() -> Mended {
    let mut case = Case::start(1).await;
    // The reserve is 256 MiB wide, and other tests change the free space by more.
    let mut limit = 0;
    let follow_the_disk = async |case: &Case| {
        let wanted = free_bytes(case) - 128 * MIB;
        if wanted.abs_diff(limit) > 64 * MIB {
            limit = wanted;
            case.configure(&format!("min_free_disk = {limit}"));
        }
    };
    case.appears_while(Code::DiskRejectsEvents, "1", FAILS, follow_the_disk).await;
    lower_the_limit(case).await
}

pub(super) async fn the_disk_is_nearly_full() -> Mended {
    let mut case = Case::start(1).await;
    let mut limit = 0;
    let follow_the_disk = async |case: &Case| {
        let wanted = free_bytes(case) / 3 * 2;
        if wanted.abs_diff(limit) > wanted / 8 {
            limit = wanted;
            case.configure(&format!("min_free_disk = {limit}"));
        }
    };
    case.appears_while(Code::DiskFillingUp, "1", SUCCEEDS, follow_the_disk).await;
    lower_the_limit(case).await
}

pub(super) async fn keys_fill_the_index() -> Mended {
    let mut case = Case::start(1).await;
    let puts = case.client.kv().put_stream();
    for number in 0..3_000 {
        puts.send(format!("{number:05}{:500}", ""), "v").await.expect("queued");
    }
    puts.finish().await.expect("written");
    // The index has its size only once the state is durable.
    case.cluster.stop(1).await;
    case.cluster.restart(1).await;
    case.cluster.wait_until_ready().await;
    let bytes = metric(&case.cluster, 1, "index_bytes");
    case.configure(&format!("index_memory = {}", bytes / 9 * 10));
    case.appears(Code::IndexNearlyFull, "1", SUCCEEDS).await;
    case.configure("index_memory = '1MiB'");
    case.appears(Code::IndexFull, "1", FAILS).await;
    case.follow("settings.toml").await;
    case.configure("index_memory = '1GiB'");
    case.goes().await
}

pub(super) async fn a_file_is_moved() -> Mended {
    let mut case = Case::start(1).await;
    case.run("mv node-1/identity moved").await;
    let summary = case.appears(Code::CannotStore, "1", FAILS).await;
    assert!(summary.contains("identity"), "{summary}");
    case.follow("node-1").await;
    case.run("mv moved node-1/identity").await;
    case.goes().await
}

pub(super) async fn a_setting_is_mistyped() -> Mended {
    let mut case = Case::start(1).await;
    case.configure("log_levle = 'debug'");
    let summary = case.appears(Code::SettingsInvalid, "1", FAILS).await;
    assert!(summary.contains("log_levle"), "{summary}");
    case.follow("settings.toml").await;
    case.configure("log_level = 'info'");
    case.goes().await
}

pub(super) async fn a_row_changes_in_memory() -> Mended {
    let mut case = Case::start(3).await;
    let ids = ["00000000-0000-4000-8000-000000000000".to_owned()];
    case.client.events().append(request("orders", &ids)).await.expect("appended");
    same_state(&case.cluster).await;
    alter(&mut case.cluster, 1, EVENTS, ("orders", "ordure")).await;
    // Without the third node, no majority outvotes the first.
    case.cluster.stop(3).await;
    case.cluster.wait_for_leader().await;
    case.run("quorate cluster scrub || true").await;
    case.appears(Code::NodeDamaged, "1", FAILS).await;
    case.cluster.restart(3).await;
    case.repeat().await;

    case.appears(Code::RowsSaved, "1", FAILS).await;
    let dir = case.cluster.data_dir(1).display().to_string();
    case.follow(&dir).await;
    case.set("DATA_DIR", dir);
    case.follow("ordure").await;
    case.follow("").await;
    case.goes().await
}

pub(super) async fn the_only_copy_rots() -> Mended {
    let mut case = Case::start(1).await;
    let value = format!("the value that rots{}", " ".repeat(100_000));
    case.client.kv().set("rotten", value).await.expect("written");
    case.run("quorate backup save last.qrb").await;
    case.cluster.stop(1).await;
    make_unreadable(&case.cluster, 1, "that rots");
    case.cluster.restart(1).await;
    case.run("quorate cluster scrub || true").await;
    let read = async |case: &Case| drop(case.client.kv().get("rotten").await);
    case.appears_while(Code::InternalErrors, "1", FAILS, read).await;
    case.appears(Code::DataLost, "1", FAILS).await;
    case.follow("").await;
    case.set("BACKUP", "last.qrb");
    case.follow("").await;
    case.cluster.restore_backup(&case.file("last.qrb")).await;
    case.run("quorate kv get rotten").await;
    let summary = case.appears(Code::RestoreHold, "", FAILS).await;
    assert!(summary.contains("deletes nothing by age"), "{summary}");
    case.follow("Retention: nothing is deleted by age").await;
    case.follow("released").await;
    case.run("quorate restore release --locks").await;
    case.goes().await
}

pub(super) async fn one_clock_is_ahead() -> Mended {
    let mut case = Case::start(3).await;
    case.advance_clock(2, 3_600).await;
    case.appears(Code::ClockWrong, "2", FAILS).await;
    case.correct_clock(2).await;
    case.goes().await
}

pub(super) async fn log_time_has_followed_a_wrong_clock() -> Mended {
    // A laboratory repairs its log time by itself, so the node is one only for the fault.
    let mut case = Case::start_with(1, |builder| builder).await;
    case.cluster.restart_as(1, PROGRAM, &["--lab"]).await;
    case.cluster.wait_until_ready().await;
    let log_time = async || {
        case.client.events().append(Append::to("ticks").event("T", "1")).await.expect("appended");
        let last = events(&case.client, "ticks").await.pop();
        last.and_then(|event| event.record_time).expect("it has a time").seconds
    };
    let before = log_time().await;
    case.advance_clock(1, 280).await;
    eventually("log time to follow", async || (log_time().await > before + 270).then_some(()))
        .await;
    case.cluster.restart(1).await;
    let summary = case.appears(Code::ClockWrong, "1", FAILS).await;
    assert!(summary.contains("log time is ahead"), "{summary}");
    case.choose("repair-time").await;
    case.goes().await
}

pub(super) async fn the_clock_jumps_by_a_day() -> Mended {
    let mut case = Case::start(1).await;
    case.advance_clock(1, 86_400).await;
    case.appears(Code::ClockJump, "", FAILS).await;
    case.choose("--accept-jump").await;
    case.goes().await
}

pub(super) async fn a_certificate_has_ten_days_left() -> Mended {
    let mut case = Case::start_with(1, |builder| builder.tls()).await;
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(rcgen::DnType::CommonName, "the operator's CA");
    let key = || KeyPair::generate().expect("a key");
    let ca = CertifiedIssuer::self_signed(params, key()).expect("signed");
    // The node's first files were written just now.
    let now = fs::metadata(case.cluster.ca_file()).and_then(|file| file.modified());
    let now = time::OffsetDateTime::UNIX_EPOCH
        + now.expect("a time").duration_since(std::time::UNIX_EPOCH).expect("after 1970");
    let issue = |case: &Case, days: u32| {
        let host = case.cluster.peer_address(1).ip().to_string();
        let (mut params, key) = (CertificateParams::new([host]).expect("a name"), key());
        params.not_after = now + days * DAY;
        let certificate = params.signed_by(&key, &ca).expect("signed");
        fs::write(case.file("tls/node-1-key.pem"), key.serialize_pem()).expect("written");
        fs::write(case.file("tls/node-1.pem"), certificate.pem()).expect("written");
    };
    case.cluster.stop(1).await;
    fs::write(case.cluster.ca_file(), ca.pem()).expect("written");
    issue(&case, 10);
    case.cluster.restart(1).await;
    let summary = case.appears(Code::CertificateExpiring, "1", FAILS).await;
    assert!(summary.contains("node-1.pem"), "{summary}");
    case.follow("node-1-key.pem").await;
    issue(&case, 365);
    case.goes().await
}
