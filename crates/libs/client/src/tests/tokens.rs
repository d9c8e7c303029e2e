//! Tokens: where they are sent, how they are replaced, and what follows a denial.

use super::*;
use crate::{Reason, Token};
use quorate_proto::{refusal, status::from_refusal};

fn status(reason: Reason) -> Status {
    from_refusal(refusal(reason, "a sentence"))
}

fn bearer(token: &Token) -> String {
    format!("Bearer {}", token.expose())
}

fn seen(node: &Node) -> Vec<String> {
    std::mem::take(&mut node.script().metadata).into_iter().map(|[_, token]| token).collect()
}

#[tokio::test]
async fn a_refused_token_is_final_unless_its_file_has_a_new_one() {
    let node = Node::start([Turn::Refuse(status(Reason::Unauthenticated))]).await;
    let file = tempfile::NamedTempFile::new().expect("a file");
    let rotate = || {
        let token = Token::generate();
        std::fs::write(file.path(), token.expose()).expect("written");
        token
    };
    let first = rotate();
    let builder = Client::builder().endpoints([node.endpoint()]).timeout(LIMIT).discover(false);
    let client = builder.token_file(file.path()).build().expect("well formed");
    let error = put(&client).await.expect_err("the token has not changed");
    assert!(error.is_denied() && !error.outcome_unknown(), "{error}");
    assert_eq!(seen(&node), [bearer(&first)]);
    assert!(!format!("{client:?}").contains(first.expose()));

    let revoked = Turn::Fail(3, status(Reason::Unauthenticated));
    node.script().turns.extend([revoked, Turn::Revisions(vec![4])]);
    let mut changes = watch(&client).await;
    timeout(LIMIT, changes.next()).await.expect("in time").expect("revision 3");
    let second = rotate();
    timeout(LIMIT, changes.next()).await.expect("in time").expect("it resumes");
    assert_eq!(seen(&node), [bearer(&first), bearer(&second)]);
}

#[tokio::test]
async fn a_jwt_that_is_renewed_late_is_awaited_but_not_one_that_was_wrong_from_the_start() {
    let jwt = |number: usize| format!("eyJ9.{}.{number}", "e".repeat(8_000));
    let expired = || status(Reason::Unauthenticated);
    let node = Node::start([Turn::Refuse(expired())]).await;
    let file = tempfile::NamedTempFile::new().expect("a file");
    let write = |text: &str| std::fs::write(file.path(), text).expect("written");
    write(&jwt(1));
    let builder = Client::builder().endpoints([node.endpoint()]).timeout(LIMIT).discover(false);
    let began = tokio::time::Instant::now();
    let client = builder.token_file(file.path()).build().expect("well formed");
    // A stalled machine may take the first second, and then the call is repeated.
    assert!(put(&client).await.is_err() || began.elapsed() >= Duration::from_secs(1));

    write(&jwt(2));
    // The client must be older than a second.
    tokio::time::sleep(Duration::from_secs(1)).await;
    node.script().turns.extend([Turn::Fail(3, expired()), Turn::Refuse(expired())]);
    node.script().turns.push_back(Turn::Revisions(vec![4]));
    seen(&node);
    let mut changes = watch(&client).await;
    timeout(LIMIT, changes.next()).await.expect("in time").expect("revision 3");
    write("");
    timeout(LIMIT, changes.next()).await.expect("in time").expect("it tries again");
    assert!(seen(&node) == vec![jwt(2); 3], "an empty file is ignored");
}

#[tokio::test]
async fn a_token_is_never_sent_in_plaintext_off_loopback() {
    let leader = Node::start([]).await;
    // This address reaches the node on Linux, but is not on loopback.
    let elsewhere = format!("0.0.0.0:{}", leader.address.port());
    let build = |endpoint: &str| {
        Client::builder().endpoints([endpoint]).discover(false).token(Token::generate()).build()
    };
    assert_eq!(build(&elsewhere).expect_err("no TLS").code(), Code::InvalidArgument);
    assert!(build("localhost:1").is_ok() && build("[::1]:1").is_ok());

    let hint = refusal(Reason::NotLeader, "not here").with("leader_address", &elsewhere);
    let follower = Node::start(std::iter::repeat_n(Turn::Refuse(from_refusal(hint)), 3)).await;
    let client = build(&follower.endpoint()).expect("on loopback").with_timeout(LIMIT);
    put(&client).await.expect("the follower takes it in the end");
    assert_eq!((seen(&follower).len(), seen(&leader).len()), (4, 0));
}

#[tokio::test]
async fn a_rate_limit_is_awaited_at_the_same_node() {
    let limited = Turn::Refuse(status(Reason::RateLimited));
    let (leader, other) = (Node::start([]).await, Node::start([]).await);
    other
        .script()
        .turns
        .extend(std::iter::repeat_n(Turn::Refuse(unavailable("NOT_LEADER", Some(&leader))), 1_000));
    let client = client(&[other.endpoint()], LIMIT);
    put(&client).await.expect("the client finds the leader");
    leader.script().turns.extend(std::iter::repeat_n(limited, 4));
    let before = other.script().request_ids.len();
    put(&client).await.expect("the fifth attempt is accepted");
    assert_eq!((leader.script().request_ids.len(), other.script().request_ids.len()), (6, before));
}
