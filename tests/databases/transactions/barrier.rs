//! The barrier of sagas under races, in both databases (rule G2).

use std::time::Duration;

use quorate_saga::{
    Call,
    Operation::{self, Action, Compensate},
    barrier::{self, Decision},
};

use crate::rig::Db;

const RACES: usize = 50;

macro_rules! check {
    ($db:expr, $kind:ident) => {{
        let pool = $db.$kind();
        let mut connection = pool.acquire().await.expect("the server runs");
        barrier::$kind::create_table(&mut connection).await.expect("it is created");
        let call = async |saga: &str, operation: Operation| {
            let (queue, step) = ("sagas".to_owned(), "pay".to_owned());
            let call = Call { queue, saga_id: saga.to_owned(), step, operation };
            let mut transaction = pool.begin().await.expect("the server runs");
            let decision = barrier::$kind::enter(&mut transaction, &call).await;
            let decision = decision.expect("a race causes neither a deadlock nor a duplicate key");
            transaction.commit().await.expect("it commits");
            decision
        };
        for race in 0..RACES {
            let saga = format!("race-{race}");
            let (a, b, c, d) = tokio::join!(
                call(&saga, Action),
                call(&saga, Compensate),
                call(&saga, Action),
                call(&saga, Compensate),
            );
            let runs = |pair: [Decision; 2]| {
                pair.iter().filter(|decision| **decision == Decision::Run).count()
            };
            assert!(runs([a, c]) <= 1 && runs([a, c]) == runs([b, d]), "{:?}", [a, b, c, d]);
            assert_eq!(call(&saga, Action).await, Decision::Refuse);
        }
        assert_eq!(call("early", Compensate).await, Decision::Skip);
        assert_eq!(call("early", Action).await, Decision::Refuse);
        assert_eq!(call("EARLY", Action).await, Decision::Run, "ids are case-sensitive");
        assert_eq!(call("EARLY", Action).await, Decision::Skip);
        assert_eq!(call("EARLY", Compensate).await, Decision::Run);

        $db.run("UPDATE quorate_barrier SET update_time = '2001-01-01' WHERE saga_id = 'early'")
            .await;
        let purged = barrier::$kind::purge(&mut connection, Duration::from_secs(86_400)).await;
        assert_eq!(purged.expect("it works"), 1);
    }};
}

#[tokio::test]
async fn an_action_runs_at_most_once_and_is_compensated_exactly_if_it_ran() {
    let [pg, my] = Db::both("barrier").await;
    check!(pg, postgres);
    check!(my, mysql);
}
