//! The records of archives, and when their reports come to rest.

use super::*;
use crate::testing::Harness;
use quorate_proto::command::v1::FoundCluster;

fn founded() -> Harness {
    let mut h = Harness::new();
    let cluster_id = "6f1d7b1e-0000-4000-8000-000000000000".to_owned();
    h.apply(
        FoundCluster { cluster_id, members: vec![], state_format: crate::FEATURE_LEVEL }.into(),
    );
    h
}

fn report(name: &str, last_index: u64) -> ReportArchiveRequest {
    let archive =
        Archive { name: name.to_owned(), first_index: 1, last_index, ..Archive::default() };
    ReportArchiveRequest { archive: Some(archive), ..Default::default() }
}

fn needs(h: &Harness) -> Vec<u64> {
    let all = h.view().archives().unwrap();
    all.iter().flat_map(ArchiveRecord::needs_log_after).map(LogIndex::value).collect()
}

#[test]
fn archivers_that_report_each_others_reports_come_to_rest_with_all_changes() {
    for delay in 0..3 {
        let (mut h, mut seen) = (founded(), vec![1; delay]);
        for round in 0..12 {
            if round < 4 {
                h.put("a", "1");
            }
            seen.push(h.index().value());
            for request in ["a", "b"].map(|name| report(name, seen[round])) {
                if h.view().report_has_news(&request).unwrap() {
                    assert!(round < 4 + delay, "round {round} still writes");
                    h.apply(request.into());
                }
            }
        }
        let is_complete = |h: &Harness| {
            Vec::from_iter(
                h.view().archives().unwrap().iter().map(|all| all.complete_through() == h.index()),
            )
        };
        assert_eq!(is_complete(&h), [true, true]);
        h.put("a", "2");
        h.apply(report("a", h.index().value()).into());
        assert_eq!(is_complete(&h), [true, false]);
    }
}

#[test]
fn the_log_is_needed_after_the_highest_report_and_from_the_start_of_a_base() {
    let mut h = founded();
    h.put("a", "1");
    h.apply(report("a", 2).into());
    h.apply(ReportArchiveRequest { begins_base: true, ..report("a", 0) }.into());
    h.apply(report("a", 1).into());
    assert_eq!(needs(&h), [2, 4]);
    h.apply(report("a", 5).into());
    assert_eq!(needs(&h), [5]);
    let forget = ForgetArchiveRequest { name: "a".to_owned(), ..Default::default() };
    h.apply(forget.clone().into());
    assert!(needs(&h).is_empty());
    assert_eq!(h.refused(forget.into()).reason(), Reason::ArchiveNotFound);
}

#[test]
fn a_report_of_another_history_with_a_secret_or_beyond_the_limit_is_refused() {
    let mut h = founded();
    let foreign = ReportArchiveRequest { cluster_id: "other".to_owned(), ..report("a", 1) };
    assert_eq!(h.refused(foreign.into()).reason(), Reason::WrongIdentity);
    assert_eq!(h.refused(report("a", 99).into()).reason(), Reason::WrongIdentity);
    for url in ["s3://key:secret@bucket/a", "https://host/a?signature=1"] {
        assert_eq!(h.refused(report(url, 1).into()).reason(), Reason::InvalidArgument);
    }
    (0..ARCHIVES_MAX).for_each(|name| drop(h.apply(report(&name.to_string(), 1).into())));
    assert_eq!(h.refused(report("a", 1).into()).reason(), Reason::QuotaExceeded);
}
