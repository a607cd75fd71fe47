//! How long outages, revocations and expiry take, in simulated time.

use std::{sync::Arc, time::Duration};

use leat::api::{ApiOptions, Auth, RootToken};
use leat::storage::startup::{self, OpenMode};
use leat::store::{Operation, memory};
use leat::types::time::{Clock, rfc3339};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::fake_store::{Fault, Faulty};
use crate::support::client::{Answer, Client};

const ROOT: &str = "0123456789abcdef";
const DURABLE: &str = "/v1/stream/d";
const OUTAGES: [Fault; 2] = [Fault::Unavailable, Fault::Hang];

/// Two servers on one store. Only the first one knows the stream `s` and the Durable Stream, which have one record each.
async fn servers() -> (Faulty, [Client; 2]) {
    let store = Faulty::over(memory());
    startup::open(&store, "memory", OpenMode::Probe, &Clock::system())
        .await
        .unwrap();
    let options = ApiOptions {
        auth: Auth::Token(RootToken::new(ROOT).unwrap()),
        ..ApiOptions::default()
    };
    let [warm, cold] = [(); 2]
        .map(|()| Client::embedded(Arc::new(store.clone()), options.clone()).with_token(ROOT));
    warm.create_basin(json!({})).await;
    warm.stream("s").await;
    warm.append_bodies("s", &["before"]).await;
    warm.root("PUT", DURABLE)
        .header("content-type", "text/plain")
        .body("before")
        .send()
        .await
        .is(201);
    (store, [warm, cold])
}

fn begin_outage(store: &Faulty, fault: Fault) {
    for operation in [Operation::Get, Operation::Put, Operation::Replace] {
        store.inject(operation, "", usize::MAX, fault);
    }
}

#[apply(simulated_test!)]
async fn requests_during_an_outage_are_answered_before_the_sdks_give_up_after_5_seconds() {
    for outage in OUTAGES {
        let (store, clients) = servers().await;
        begin_outage(&store, outage);
        for client in clients {
            for call in client.every_read("s", DURABLE) {
                let began = Instant::now();
                call.send().await.is(503);
                assert!(
                    began.elapsed() <= Duration::from_millis(4_500),
                    "{outage:?}: {:?}",
                    began.elapsed()
                );
            }
        }
    }
}

#[apply(simulated_test!)]
async fn requests_wait_for_the_end_of_a_short_outage() {
    let (store, [warm, cold]) = servers().await;
    begin_outage(&store, Fault::Unavailable);
    let heal = async {
        sleep(Duration::from_millis(2_500)).await;
        store.heal();
    };
    let poll = cold
        .root("GET", &format!("{DURABLE}?offset=-1&live=long-poll"))
        .send();
    let append = warm.append_bodies("s", &["during"]);
    let (read, poll, ready, _ack, ()) = tokio::join!(
        cold.read("s", "seq_num=0"),
        poll,
        cold.root("GET", "/ready").send(),
        append,
        heal
    );
    assert_eq!(read.bodies()[0], "before");
    assert_eq!(poll.is(200).text(), "before");
    ready.is(200);
}

#[apply(simulated_test!)]
async fn a_follower_notices_appends_within_10_seconds_after_an_outage() {
    for outage in OUTAGES {
        let (store, [warm, cold]) = servers().await;
        let mut events = warm
            .root("GET", &format!("{DURABLE}?offset=-1&live=sse"))
            .events()
            .await;
        while !events.next().await.unwrap().data.contains("upToDate") {}
        begin_outage(&store, outage);
        let heal = async {
            sleep(Duration::from_secs(6)).await;
            store.heal();
            cold.root("POST", DURABLE)
                .header("content-type", "text/plain")
                .body("after")
                .send()
                .await
                .is(204);
            Instant::now()
        };
        let (healed, ()) = tokio::join!(heal, async {
            while events.next().await.unwrap().data != "after" {}
        });
        assert!(
            healed.elapsed() < Duration::from_secs(10),
            "{outage:?}: {:?}",
            healed.elapsed()
        );
    }
}

/// Issues the token `t`, which may read.
async fn issue(root: &Client, expires_at: Value) -> Answer {
    let scope = json!({"basins": {"prefix": ""}, "streams": {"prefix": ""}, "ops": ["read"]});
    root.post("/access-tokens")
        .json(&json!({"id": "t", "scope": scope, "expires_at": expires_at}))
        .send()
        .await
}

#[apply(simulated_test!)]
async fn a_revocation_reaches_another_server_within_a_second() {
    let (_store, [root, other]) = servers().await;
    let reader = other.with_token(
        issue(&root, Value::Null).await.is(201).json()["access_token"]
            .as_str()
            .unwrap(),
    );
    let mut events = reader.follow("s", "seq_num=0").await;
    root.delete("/access-tokens/t").send().await.is(204);
    sleep(Duration::from_secs(1)).await;
    reader
        .read("s", "seq_num=0")
        .await
        .refused(401, "authn", "revoked");
    let end = async { while events.try_next().await.is_ok_and(|event| event.is_some()) {} };
    tokio::time::timeout(Duration::from_secs(10), end)
        .await
        .expect("the response ends");
}

#[apply(simulated_test!)]
async fn a_token_is_valid_until_it_expires() {
    let (_store, [root, _]) = servers().await;
    let expires_at = json!(rfc3339(Clock::system().now_ms() + 2_000));
    let reader = root.with_token(
        issue(&root, expires_at.clone()).await.is(201).json()["access_token"]
            .as_str()
            .unwrap(),
    );
    sleep(Duration::from_millis(1_999)).await;
    reader.read("s", "seq_num=0").await.is(200);
    sleep(Duration::from_millis(1)).await;
    reader
        .read("s", "seq_num=0")
        .await
        .refused(401, "authn", "expired");
    assert_eq!(
        root.get("/access-tokens").send().await.is(200).json(),
        json!({"access_tokens": [], "has_more": false})
    );
    issue(&root, expires_at)
        .await
        .refused(422, "invalid", "`expires_at`");
}
