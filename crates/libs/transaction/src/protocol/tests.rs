//! The decisions of both state machines, step by step. The simulator runs them under faults.

mod commit {
    use crate::protocol::commit::{
        Action, CallFailure, Commit, Ending, Input,
        Operation::{self, Discard, Prepare, Rollback},
        Outcome,
    };
    use quorate_proto::transaction::v1::{Branch, CommitRequest, State, Transaction};

    fn branch(number: u32) -> Branch {
        Branch { number, ..Branch::default() }
    }

    fn both(first: Operation, second: Operation) -> Action {
        Action::Execute(vec![(0, first), (1, second)])
    }

    fn results(succeeded: [bool; 2]) -> Input {
        Input::Executed(succeeded.map(|ok| ok.then_some(()).ok_or("é".repeat(600))).to_vec())
    }

    fn decided(state: State, cause: &str, listed: &[u32]) -> Input {
        let branches = listed.iter().copied().map(branch).collect();
        let (state, cause) = (state.into(), cause.to_owned());
        Input::Answered(Ok(Transaction { state, cause, branches, ..Transaction::default() }))
    }

    fn failed(refusal: Option<&str>) -> Input {
        let refusal = refusal.map(str::to_owned);
        Input::Answered(Err(CallFailure { refusal, message: "failed".to_owned() }))
    }

    fn preparing() -> Commit {
        let branches = vec![branch(1), branch(2)];
        let mut protocol = Commit::new(CommitRequest { branches, ..CommitRequest::default() });
        assert_eq!(protocol.step(Input::Commit), both(Prepare, Prepare));
        protocol
    }

    fn deciding() -> Commit {
        let mut protocol = preparing();
        assert!(matches!(protocol.step(results([true, true])), Action::Commit(_)));
        protocol
    }

    fn ending(action: Action) -> Ending {
        let Action::Done(ending) = action else { panic!("it continues with {action:?}") };
        ending
    }

    #[test]
    fn only_branches_that_this_client_has_committed_are_finished() {
        let mut protocol = deciding();
        let action = protocol.step(decided(State::Committed, "", &[1, 2]));
        assert_eq!(action, both(Operation::Commit, Operation::Commit));
        let ending = ending(protocol.step(results([false, true])));
        assert!(matches!(ending.outcome, Outcome::Committed(_)));
        assert_eq!((ending.finished, ending.retire_session), (vec![branch(2)], false));
    }

    #[test]
    fn a_branch_that_the_decision_does_not_list_is_rolled_back() {
        let mut protocol = deciding();
        let action = protocol.step(decided(State::Committed, "", &[2]));
        assert_eq!(action, both(Rollback, Operation::Commit));
        assert_eq!(ending(protocol.step(results([true, true]))).finished, [branch(2)]);
    }

    #[test]
    fn after_a_refusal_the_client_follows_the_response_to_abort() {
        let refused = || {
            let mut protocol = deciding();
            let action = protocol.step(failed(Some("NO_SPACE")));
            assert!(matches!(action, Action::Abort(request) if request.prepared));
            protocol
        };
        let action = refused().step(decided(State::Committed, "", &[1, 2]));
        assert_eq!(action, both(Operation::Commit, Operation::Commit));

        let mut protocol = refused();
        let action = protocol.step(decided(State::Aborted, "REQUESTED", &[]));
        assert_eq!(action, both(Rollback, Rollback));
        let outcome = ending(protocol.step(results([true, false]))).outcome;
        assert!(matches!(outcome, Outcome::Aborted { cause, .. } if cause == "NO_SPACE"));
    }

    #[test]
    fn without_a_decision_the_branches_stay_prepared_and_the_session_is_replaced() {
        for last in [failed(None), failed(Some("NO_SPACE")), decided(State::Unknown, "", &[])] {
            let mut protocol = deciding();
            protocol.step(failed(None));
            let ending = ending(protocol.step(last));
            assert!(matches!(ending.outcome, Outcome::Unknown(_)) && ending.retire_session);
        }
    }

    #[test]
    fn a_session_that_may_never_commit_again_is_replaced() {
        for (cause, retires) in [("SESSION_ENDED", true), ("FORGOTTEN", true), ("REQUESTED", false)]
        {
            let mut protocol = deciding();
            protocol.step(decided(State::Aborted, cause, &[]));
            let ending = ending(protocol.step(results([true, true])));
            assert_eq!(ending.retire_session, retires, "{cause}");
        }
    }

    #[test]
    fn a_failed_prepare_needs_the_cluster_only_if_a_rollback_is_not_confirmed() {
        let rolling_back = || {
            let mut protocol = preparing();
            assert_eq!(protocol.step(results([true, false])), both(Rollback, Discard));
            protocol
        };
        let outcome = ending(rolling_back().step(results([true, true]))).outcome;
        assert!(matches!(outcome, Outcome::Aborted { .. }));

        let mut protocol = rolling_back();
        let action = protocol.step(results([true, false]));
        assert!(matches!(action, Action::Abort(request) if request.reason.len() == 1024));
        let ending = ending(protocol.step(failed(None)));
        assert!(matches!(ending.outcome, Outcome::Aborted { .. }) && ending.retire_session);
    }

    #[test]
    fn a_cancelled_commit_is_aborted_unless_it_is_decided_and_touches_no_connection() {
        assert!(matches!(preparing().step(Input::Cancelled), Action::Abort(_)));

        let mut protocol = deciding();
        assert!(matches!(protocol.step(Input::Cancelled), Action::Abort(_)));
        assert!(ending(protocol.step(decided(State::Committed, "", &[1, 2]))).finished.is_empty());

        let mut protocol = deciding();
        protocol.step(decided(State::Committed, "", &[1, 2]));
        assert!(ending(protocol.step(Input::Cancelled)).finished.is_empty());
    }
}

mod resolve {
    use crate::protocol::resolve::{Action, Input, Resolve, Timing};
    use quorate_proto::transaction::v1::{
        BranchId, BranchInDoubt, ListResponse, ResolveResponse, Resource, State, Transaction,
        Verdict,
    };
    use quorate_types::{Duration, Instant};

    fn at(second: u64) -> Instant {
        Instant::ZERO.after(Duration::from_secs(second))
    }

    fn branch(id: &str) -> BranchId {
        BranchId { transaction_id: id.to_owned(), number: 1 }
    }

    fn page(unfinished: &[&str], next_page_token: &str) -> Input {
        let branches = unfinished.iter().map(|id| BranchInDoubt {
            branch: Some(branch(id)),
            unfinished: true,
            ..BranchInDoubt::default()
        });
        let next_page_token = next_page_token.to_owned();
        Input::Listed(ListResponse {
            branches: branches.collect(),
            next_page_token,
            read_time: None,
        })
    }

    fn verdicts(verdicts: &[Verdict]) -> Input {
        Input::Resolved(ResolveResponse {
            verdicts: verdicts.iter().map(|&verdict| verdict.into()).collect(),
            ..Default::default()
        })
    }

    /// Starts a round, and returns the action after its scan.
    fn scan(
        resolver: &mut Resolve,
        now: Instant,
        unfinished: &[&str],
        prepared: &[&str],
    ) -> Action {
        assert!(matches!(resolver.step(now, Input::Start), Action::List(_)));
        assert_eq!(resolver.step(now, page(unfinished, "")), Action::Scan);
        resolver.step(now, Input::Scanned(prepared.iter().copied().map(branch).collect()))
    }

    /// A resolver that has seen these branches once, at time 0, and has left them alone.
    fn having_seen(prepared: &[&str]) -> Resolve {
        let mut resolver = Resolve::new(Resource::default(), Timing::default());
        let action = scan(&mut resolver, at(0), &[], prepared);
        assert!(matches!(action, Action::Report(report) if report.branches.is_empty()));
        assert_eq!(resolver.step(at(0), Input::Done), Action::Pause);
        resolver
    }

    #[test]
    fn only_a_later_scan_finishes_a_branch() {
        let mut resolver = having_seen(&["a"]);
        for response in [Input::UnknownXid, Input::Done] {
            assert!(matches!(scan(&mut resolver, at(1), &["a"], &["a"]), Action::Resolve(_)));
            assert_eq!(
                resolver.step(at(1), verdicts(&[Verdict::Commit])),
                Action::Commit(branch("a"))
            );
            assert_eq!(resolver.step(at(1), response), Action::Pause);
        }
        let action = scan(&mut resolver, at(2), &["a"], &[]);
        assert!(
            matches!(action, Action::Finish(request) if request.resources[0].branches == [branch("a")])
        );
    }

    #[test]
    fn all_pages_are_read_before_the_scan_and_a_failed_scan_finishes_nothing() {
        let mut resolver = having_seen(&[]);
        resolver.step(at(1), Input::Start);
        let action = resolver.step(at(1), page(&["a"], "more"));
        assert!(matches!(action, Action::List(request) if request.page_token == "more"));
        assert_eq!(resolver.step(at(1), page(&["b"], "")), Action::Scan);
        assert_eq!(resolver.step(at(1), Input::Refused), Action::Pause);
        assert_eq!(scan(&mut resolver, at(2), &[], &[]), Action::Pause);
    }

    #[test]
    fn a_refused_branch_blocks_no_other_and_is_reported() {
        let mut resolver = having_seen(&["a", "b"]);
        scan(&mut resolver, at(5), &[], &["a", "b"]);
        resolver.step(at(5), verdicts(&[Verdict::Commit, Verdict::Rollback]));
        assert_eq!(resolver.step(at(5), Input::Refused), Action::Rollback(branch("b")));
        let action = resolver.step(at(5), Input::Done);
        assert!(matches!(action, Action::Report(report) if report.branches == [branch("a")]));
    }

    #[test]
    fn an_overdue_branch_is_rolled_back_only_if_the_abort_wins() {
        let mut resolver = having_seen(&["a"]);
        scan(&mut resolver, at(29), &[], &["a"]);
        assert!(matches!(resolver.step(at(29), verdicts(&[Verdict::Wait])), Action::Report(_)));
        for state in [State::Committed, State::Unknown, State::Aborted] {
            scan(&mut resolver, at(30), &[], &["a"]);
            assert!(matches!(resolver.step(at(30), verdicts(&[Verdict::Wait])), Action::Abort(_)));
            let decision = Transaction { state: state.into(), ..Transaction::default() };
            let action = resolver.step(at(30), Input::Decided(decision));
            assert_eq!(action == Action::Rollback(branch("a")), state == State::Aborted);
        }
    }

    #[test]
    fn an_unknown_branch_is_logged_once_reported_regularly_and_never_touched() {
        let mut resolver = having_seen(&["a"]);
        let unknown = || verdicts(&[Verdict::Unknown]);
        scan(&mut resolver, at(1), &[], &["a"]);
        assert_eq!(resolver.step(at(1), unknown()), Action::Warn(branch("a")));
        let report = resolver.step(at(1), Input::Done);
        assert!(matches!(&report, Action::Report(request) if request.branches == [branch("a")]));
        resolver.step(at(1), Input::Done);
        for (second, expected) in [(30, Action::Pause), (31, report)] {
            scan(&mut resolver, at(second), &[], &["a"]);
            assert_eq!(resolver.step(at(second), unknown()), expected);
        }
    }
}
