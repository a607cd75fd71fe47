//! The removal of expired access tokens, beside new tokens with the same id.

use std::sync::Arc;
use std::time::Duration;

use leat::api::{ApiOptions, Auth, RootToken};
use leat::service::{Options, Service};
use leat::store::{Operation, Store, list_all};
use leat::sweeper::{self, Sweeper};
use leat::types::time::{Clock, rfc3339};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::fake_store::{Fault, Faulty, timed};
use crate::support::client::{Answer, Client};

const ROOT: &str = "0123456789abcdef";
const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_hours(24);

/// A server with the token `worker`, which expired this long ago.
async fn with_expired_token(age: Duration) -> (Faulty, Client) {
    let store = Faulty::over(timed(&Clock::system()));
    let options = ApiOptions {
        auth: Auth::Token(RootToken::new(ROOT).unwrap()),
        ..ApiOptions::default()
    };
    let root = Client::embedded(Arc::new(store.clone()), options).with_token(ROOT);
    issue(&root).await.is(201);
    sleep(Duration::from_secs(60) + age).await;
    (store, root)
}

async fn issue(root: &Client) -> Answer {
    let expires_at = rfc3339(Clock::system().now_ms() + 60_000);
    let scope = json!({"basins": {"prefix": ""}, "ops": ["list-basins"]});
    let token = json!({"id": "worker", "expires_at": expires_at, "scope": scope});
    root.post("/access-tokens").json(&token).send().await
}

async fn assert_works(root: &Client, issued: Answer) {
    let issued = issued.is(201).json();
    let worker = root.with_token(issued["access_token"].as_str().unwrap());
    worker.get("/basins").send().await.is(200);
}

#[apply(simulated_test!)]
async fn a_slow_listing_removes_no_token_that_is_issued_meanwhile() {
    let delays = [
        (Operation::Get, Fault::AnswerLate(2 * SECOND)),
        (Operation::Replace, Fault::Delay(2 * SECOND)),
        (Operation::Delete, Fault::Delay(2 * SECOND)),
    ];
    for age in [SECOND, DAY] {
        for (operation, delay) in delays {
            for revokes_first in [false, true] {
                let (store, root) = with_expired_token(age).await;
                store.inject(operation, "tokens/", 1, delay);
                let renew = async {
                    sleep(SECOND).await;
                    root.get("/access-tokens").send().await.is(200);
                    if revokes_first {
                        root.delete("/access-tokens/worker").send().await;
                    }
                    issue(&root).await
                };
                let (listed, issued) = tokio::join!(root.get("/access-tokens").send(), renew);
                listed.is(200);
                assert_works(&root, issued).await;
            }
        }
    }
}

#[apply(simulated_test!)]
async fn a_listing_removes_a_token_that_expired_long_ago() {
    let (store, root) = with_expired_token(DAY).await;
    root.get("/access-tokens").send().await.is(200);
    assert_eq!(list_all(&store, "tokens/".to_owned()).await.unwrap(), []);
}

#[apply(simulated_test!)]
async fn an_interrupted_removal_blocks_its_id_for_five_minutes() {
    let (store, root) = with_expired_token(DAY).await;
    store.inject(Operation::Delete, "tokens/", 1, Fault::Hang);
    assert!(
        timeout(SECOND, root.get("/access-tokens").send())
            .await
            .is_err()
    );
    issue(&root)
        .await
        .refused(409, "transaction_conflict", "try again");
    sleep(Duration::from_mins(5)).await;
    assert_works(&root, issue(&root).await).await;
}

#[apply(simulated_test!)]
async fn a_change_of_a_token_that_may_still_arrive_has_an_unknown_outcome() {
    let (store, root) = with_expired_token(SECOND).await;
    let late = Fault::ApplyLate(10 * SECOND);
    store.inject(Operation::Replace, "tokens/", usize::MAX, late);
    issue(&root).await.refused(500, "storage", "unknown");
    sleep(20 * SECOND).await;
    store.inject(Operation::Delete, "tokens/", usize::MAX, late);
    let revoked = root.delete("/access-tokens/worker").send().await;
    revoked.refused(500, "storage", "unknown");
}

#[apply(simulated_test!)]
async fn a_client_that_leaves_its_listing_blocks_no_id() {
    let (store, root) = with_expired_token(DAY).await;
    store.inject(
        Operation::Replace,
        "tokens/",
        1,
        Fault::AnswerLate(2 * SECOND),
    );
    let left = timeout(SECOND, root.get("/access-tokens").send()).await;
    assert!(left.is_err());
    assert_works(&root, issue(&root).await).await;
}

async fn sweep(store: &Faulty) {
    let service = Service::new(Arc::new(store.clone()), Clock::system(), Options::default());
    let sweeper = Sweeper::new(service, sweeper::Options::default());
    assert_eq!(sweeper.sweep(None).await.unwrap().failures, 0);
}

#[apply(simulated_test!)]
async fn one_sweep_a_day_removes_the_tokens_that_expired_long_ago_also_behind_a_damaged_one() {
    let (store, _root) = with_expired_token(SECOND).await;
    store.create("tokens/0", "damaged".into()).await.unwrap();
    for (pause, left) in [(SECOND, 2), (DAY / 2, 2), (DAY, 1)] {
        sleep(pause).await;
        sweep(&store).await;
        let tokens = list_all(&store, "tokens/".to_owned()).await.unwrap();
        assert_eq!(tokens.len(), left, "{pause:?}");
    }
}

#[apply(simulated_test!)]
async fn a_sweep_sends_no_delete_after_its_claim_has_lapsed() {
    let (store, root) = with_expired_token(DAY).await;
    store.inject(Operation::Delete, "tokens/", 1, Fault::Delay(320 * SECOND));
    let renew = async {
        sleep(310 * SECOND).await;
        issue(&root).await
    };
    let ((), issued) = tokio::join!(sweep(&store), renew);
    assert_works(&root, issued).await;
}

#[apply(simulated_test!)]
async fn a_sweep_gives_up_a_claim_that_hangs() {
    let (store, _root) = with_expired_token(DAY).await;
    store.inject(Operation::Replace, "tokens/", 1, Fault::Hang);
    let swept = timeout(60 * SECOND, Box::pin(sweep(&store))).await;
    assert!(swept.is_ok());
}
