//! Creation, access, removal, damage and the stored format of subscriptions.

use bytes::Bytes;
use leat::api::{ApiOptions, Auth, RootToken};
use leat::service::{Options, Service};
use leat::types::time::Clock;
use leat::{
    store::{Operation, Store},
    types::id::Incarnation,
};
use serde_json::{Value, json};

use super::wakes::{claim, pull, with_work};
use super::{DURABLE, OF_BASIN, Setup, assert_has, column, wait};
use crate::bucket_policy::overwrite;
use crate::fake_store::Fault;
use crate::support::client::{Client, router_with_webhooks};

#[apply(simulated_test!)]
async fn subscriptions_are_created_once_and_listed_by_name() {
    let leat = Setup::new().await;
    for name in ["ab", "a", "A", "a-"] {
        leat.of_basin("PUT", name, json!({"url": "ok"}))
            .await
            .is(201);
    }
    leat.of_basin("PUT", "a", json!({"url": "ok", "types": []}))
        .await
        .is(200);
    leat.of_basin("PUT", "a", json!({"url": "other"}))
        .await
        .refused(409, "resource_already_exists", "other settings");
    for (query, names, has_more) in [
        ("limit=2", ["A", "a"], true),
        ("limit=2&start_after=a", ["a-", "ab"], false),
    ] {
        let page = leat
            .send("GET", &format!("{OF_BASIN}?{query}"), Value::Null)
            .await
            .is(200)
            .json();
        assert_eq!(
            (column(&page["subscriptions"], "name"), &page["has_more"]),
            (json!(names), &json!(has_more))
        );
    }
    leat.durable("PUT", "a", pull()).await.is(201);
    let elsewhere =
        json!({"type": "pull-wake", "pattern": "other/*", "wake_stream": "chats/wakes"});
    leat.durable("PUT", "a", elsewhere)
        .await
        .refused(409, "subscription_already_exists", "`a`");
    leat.send("DELETE", "/v1/buckets/other/subscriptions/a", Value::Null)
        .await
        .is(204);
    leat.send("GET", "/v1/buckets/other/subscriptions", Value::Null)
        .await
        .refused(404, "basin_not_found", "other");
    leat.send(
        "PATCH",
        "/v1/buckets/chats/subscriptions/a",
        json!({"paused": true}),
    )
    .await
    .is(200);
}

#[apply(simulated_test!)]
async fn invalid_settings_are_refused_with_their_cause() {
    let leat = Setup::new().await;
    let table = json!({"url": "private", "types": ["paid"], "position": 1, "batch_events": 0, "timeout_ms": 5});
    for (field, value) in table.as_object().unwrap() {
        let why = if field == "url" { "not public" } else { field };
        leat.of_basin("PUT", "s", json!({"url": "ok", field: value}))
            .await
            .refused(422, "invalid", why);
    }
    leat.of_basin("PUT", "s", json!({"url": "ok", "prefx": "a"}))
        .await
        .refused(400, "bad_json", "prefx");
    leat.of_basin("PUT", "a%20b", json!({"url": "ok"}))
        .await
        .refused(400, "bad_path", "' '");
    let table = [
        ("pattern", json!("**"), "one bucket"),
        ("pattern", json!("chats/a*"), "whole segments"),
        ("pattern", Value::Null, "`pattern` or"),
        ("streams", json!(["other/a"]), "bucket `chats`"),
        ("streams", json!(["/v1/stream/chats/a"]), "relative"),
        ("streams", json!(["chats/wakes"]), "wake_stream"),
        ("type", json!("webhook"), "webhook.url"),
        ("lease_ttl_ms", json!(30), "1000 to 600000"),
    ];
    for (field, value, why) in table {
        let mut body = pull();
        body[field] = value;
        leat.durable("PUT", "p", body)
            .await
            .refused(400, "bad_request", why);
    }
    let private = json!({"type": "webhook", "pattern": "chats/*", "webhook": {"url": "private"}});
    assert_eq!(
        leat.durable("PUT", "p", private).await.is(400).json()["error"]["code"],
        "WEBHOOK_URL_REJECTED"
    );
    leat.send("GET", "/ds/chats", Value::Null).await.is(404);
}

#[apply(simulated_test!)]
async fn a_token_needs_all_streams_and_the_operation() {
    let leat = with_work().await;
    leat.of_basin("PUT", "s", json!({"url": "ok"}))
        .await
        .is(201);
    let requests = [
        (
            "GET",
            OF_BASIN.to_owned(),
            json!({}),
            "read get-basin-config",
        ),
        (
            "GET",
            format!("{OF_BASIN}/s"),
            json!({}),
            "read get-basin-config",
        ),
        (
            "GET",
            format!("{OF_BASIN}/s/parked"),
            json!({}),
            "read get-basin-config",
        ),
        (
            "PUT",
            format!("{OF_BASIN}/s"),
            json!({"url": "ok"}),
            "read reconfigure-basin",
        ),
        (
            "PATCH",
            format!("{OF_BASIN}/s"),
            json!({}),
            "read reconfigure-basin",
        ),
        (
            "DELETE",
            format!("{OF_BASIN}/s"),
            json!({}),
            "read reconfigure-basin",
        ),
        (
            "GET",
            format!("{DURABLE}/p"),
            json!({}),
            "read get-basin-config",
        ),
        (
            "PUT",
            format!("{DURABLE}/p"),
            pull(),
            "read reconfigure-basin append",
        ),
        (
            "POST",
            format!("{DURABLE}/p/claim"),
            json!({"worker": "w"}),
            "read append",
        ),
        (
            "DELETE",
            format!("{DURABLE}/p/streams/chats/ack"),
            json!({}),
            "read reconfigure-basin append",
        ),
        (
            "DELETE",
            format!("{DURABLE}/p"),
            json!({}),
            "read reconfigure-basin",
        ),
    ];
    let mut ids = 0..;
    for (method, path, body, needed) in requests {
        leat.client
            .with_token("wrong")
            .root(method, &path)
            .json(&body)
            .send()
            .await
            .is(401);
        for lacking in needed.split(' ').chain(["streams", "basins", "nothing"]) {
            let names = |of| json!({"prefix": if lacking == of { "w" } else { "" }});
            let ops: Vec<_> = needed.split(' ').filter(|op| *op != lacking).collect();
            let scope = json!({"basins": names("basins"), "streams": names("streams"), "ops": ops});
            let token = json!({"id": format!("t{}", ids.next().unwrap()), "scope": scope});
            let token = leat
                .send("POST", "/v1/access-tokens", token)
                .await
                .is(201)
                .json();
            let client = leat
                .client
                .with_token(token["access_token"].as_str().unwrap());
            let status = client.root(method, &path).json(&body).send().await.status;
            assert!(
                if lacking == "nothing" {
                    status < 300
                } else {
                    status == 403
                },
                "{method} {path} without {lacking}: {status}"
            );
        }
    }
}

#[apply(simulated_test!)]
async fn subscriptions_end_with_their_feed_or_basin() {
    for path in ["/v1/basins/test-basin/feed", "/v1/basins/test-basin"] {
        let leat = Setup::new().await;
        for name in ["a", "b"] {
            leat.of_basin("PUT", name, json!({"url": "fails"}))
                .await
                .is(201);
        }
        leat.client.stream("s").await;
        wait(5).await;
        assert!(leat.send("DELETE", path, Value::Null).await.status < 300);
        assert!(!leat.calls("fails").await.is_empty());
        assert_eq!(
            leat.send("GET", "/v1/subscriptions/failing", Value::Null)
                .await
                .json()["subscriptions"],
            json!([])
        );
        leat.send("PUT", "/v1/basins/test-basin", json!({})).await;
        leat.of_basin("PUT", "a", json!({"url": "ok"}))
            .await
            .refused(404, "feed_not_found", "test-basin");
        leat.send(
            "PUT",
            "/v1/basins/test-basin/feed",
            json!({"history": false, "retention_policy": {"age": 604_800}}),
        )
        .await
        .is(200);
        leat.of_basin("GET", "a", Value::Null)
            .await
            .refused(404, "subscription_not_found", "`a`");
        leat.of_basin("PUT", "a", json!({"url": "ok"}))
            .await
            .is(201);
        leat.client.stream("t").await;
        wait(100).await;
        assert_eq!(
            (leat.positions("ok").await, leat.positions("fails").await),
            (json!([[0]]), json!([]))
        );
        assert_eq!(
            (leat.sweep().await, leat.keys("entries").await.len()),
            (0, 1)
        );
        leat.send("DELETE", path, Value::Null).await;
        wait(1).await;
        assert_eq!(
            (leat.sweep().await, leat.keys("entries").await.len()),
            (0, 0)
        );
    }
}

#[apply(simulated_test!)]
async fn a_sweep_completes_or_ends_an_interrupted_creation() {
    let leat = Setup::new().await;
    for name in ["a", "b"] {
        leat.of_basin("PUT", name, json!({"url": name}))
            .await
            .is(201);
    }
    wait(3_600).await;
    // One creation has stopped after its entry, the other after its document.
    let key = leat.keys("documents").await.remove(0);
    let late = leat.store.get(&key).await.unwrap().unwrap().bytes;
    leat.store.delete(&key).await.unwrap();
    leat.store
        .delete(&leat.keys("changed").await[0])
        .await
        .unwrap();
    leat.client.stream("s").await;
    assert_eq!(leat.positions("b").await, json!([]));
    assert_eq!(
        (leat.sweep().await, leat.keys("entries").await.len()),
        (0, 1)
    );
    assert_eq!(leat.positions("b").await, json!([[0]]));
    assert!(
        leat.store.create(&key, late).await.is_err(),
        "a subscription without an entry would never be delivered"
    );
}

#[apply(simulated_test!)]
async fn a_damaged_subscription_affects_no_other_and_can_be_deleted() {
    let leat = Setup::new().await;
    for name in ["a", "b"] {
        leat.of_basin("PUT", name, json!({"url": name}))
            .await
            .is(201);
    }
    overwrite(
        &*leat.store,
        &leat.keys("documents").await[0],
        "damaged".into(),
    )
    .await;
    leat.client.stream("s").await;
    assert_eq!(
        (leat.positions("b").await, leat.sweep().await),
        (json!([[0]]), 1)
    );
    assert_eq!(
        column(
            &leat.send("GET", OF_BASIN, Value::Null).await.json()["subscriptions"],
            "status"
        ),
        json!(["failed", "active"])
    );
    leat.of_basin("GET", "a", Value::Null)
        .await
        .refused(500, "storage", "damaged");
    leat.of_basin("DELETE", "a", Value::Null).await.is(204);
    leat.of_basin("PUT", "a", json!({"url": "a"})).await.is(201);
    assert_eq!(leat.sweep().await, 0);

    // A repair can bring the record back.
    leat.store.delete("basins/test-basin").await.unwrap();
    assert!(leat.sweep().await > 0);
    assert_eq!(leat.keys("entries").await.len(), 2);
}

/// Replaces a document by a frozen one, in which `0xfe` stands for the bytes of the id of the feed.
async fn thaw(leat: &Setup, index: usize, container: &str, frozen: &[u8]) {
    let feed = leat
        .send("GET", &format!("/v1/{container}/feed"), Value::Null)
        .await
        .json();
    let feed = Incarnation::parse(feed["incarnation"].as_str().expect("an id")).expect("an id");
    let key = leat.keys("documents").await.remove(index);
    let mut bytes = frozen.to_vec();
    let at = frozen
        .windows(16)
        .position(|id| id == [0xfe; 16])
        .expect("a feed");
    bytes[at..at + 16].copy_from_slice(feed.as_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..8]), &bytes[12..]);
    bytes[8..12].copy_from_slice(&crc.to_le_bytes());
    overwrite(&*leat.store, &key, Bytes::from(bytes)).await;
}

#[apply(simulated_test!)]
async fn documents_of_format_1_can_be_read() {
    let leat = with_work().await;
    let settings = json!({"url": "fails", "prefix": "a", "types": ["record"], "batch_events": 7, "timeout_ms": 1_234});
    leat.of_basin("PUT", "s", settings.clone()).await.is(201);
    leat.client.append_bodies("a", &["1"]).await;
    claim(&leat).await.is(200);
    wait(2).await;
    thaw(
        &leat,
        0,
        "buckets/chats",
        include_bytes!("../../fixtures/subscription-1-wakes.bin"),
    )
    .await;
    thaw(
        &leat,
        1,
        "basins/test-basin",
        include_bytes!("../../fixtures/subscription-1-events.bin"),
    )
    .await;
    let shown = leat.show("s").await;
    assert_has(&shown, settings);
    assert_has(&shown, json!({"position": 1, "failures": 2}));
    assert_eq!(shown["last_error"]["message"], "status 500");
    let shown = leat.durable("PUT", "p", pull()).await.is(200).json();
    assert_has(
        &shown["streams"][0],
        json!({"path": "chats/a", "tail_offset": "0000000000000002", "has_pending": true}),
    );
    assert_has(
        &claim(&leat).await.json()["error"],
        json!({"current_holder": "w", "generation": 1}),
    );
}

#[apply(simulated_test!)]
async fn the_feed_that_a_subscription_creates_keeps_its_events_for_seven_days() {
    let leat = with_work().await;
    for method in ["GET", "PUT"] {
        let feed = leat
            .send(method, "/v1/buckets/chats/feed", Value::Null)
            .await
            .is(200)
            .json();
        assert_has(
            &feed,
            json!({"bodies": false, "retention_policy": {"age": 604_800}}),
        );
    }
}

#[apply(simulated_test!)]
async fn a_subscription_does_not_bring_back_the_settings_of_a_feed_that_is_being_removed() {
    let leat = Setup::new().await;
    let feed = "/v1/buckets/chats/feed";
    leat.send("PUT", "/v1/stream/chats/a", json!([1]))
        .await
        .is(201);
    leat.send("PUT", feed, json!({"history": true}))
        .await
        .is(200);
    leat.faults
        .inject(Operation::Replace, "manifest/", usize::MAX, Fault::Refused);
    assert!(leat.send("DELETE", feed, Value::Null).await.status >= 500);
    leat.faults.heal();
    leat.durable("PUT", "p", pull()).await.is(201);
    assert_has(
        &leat.send("GET", feed, Value::Null).await.json(),
        json!({"bodies": false, "history": false}),
    );
}

#[apply(simulated_test!)]
async fn a_token_does_not_learn_the_bucket_of_a_subscription_that_it_may_not_see() {
    let leat = Setup::new().await;
    // It fails, because its wake stream is missing.
    leat.durable("PUT", "p", pull()).await.is(201);
    leat.send("PUT", "/v1/stream/chats/a", json!([1]))
        .await
        .is(201);
    wait(5).await;
    let scope = json!({"basins": {"exact": "other-basin"}, "streams": {"prefix": ""}, "ops": ["read", "list-basins", "get-basin-config"]});
    let token = leat
        .send(
            "POST",
            "/v1/access-tokens",
            json!({"id": "t", "scope": scope}),
        )
        .await
        .is(201)
        .json();
    let client = leat
        .client
        .with_token(token["access_token"].as_str().unwrap());
    let path = format!("{DURABLE}/p");
    let failing = "/v1/subscriptions/failing";
    assert!(
        leat.send("GET", failing, Value::Null)
            .await
            .text()
            .contains("chats")
    );
    for (method, path, status) in [
        ("GET", &*path, 403),
        ("DELETE", &path, 403),
        ("GET", failing, 200),
    ] {
        assert!(
            !client
                .root(method, path)
                .send()
                .await
                .is(status)
                .text()
                .contains("chats")
        );
    }
}

#[apply(simulated_test!)]
async fn a_former_signing_key_stays_published_for_ten_minutes() {
    let leat = Setup::new().await;
    let keys = async |root: &str| {
        let service = Service::new(leat.store.clone(), Clock::system(), Options::default());
        let options = ApiOptions {
            auth: Auth::Token(RootToken::new(root).unwrap()),
            ..ApiOptions::default()
        };
        let client = Client::of_router(router_with_webhooks(service, options), "test-basin");
        column(
            &client
                .root("GET", "/v1/stream/__ds/jwks.json")
                .send()
                .await
                .is(200)
                .json()["keys"],
            "kid",
        )
    };
    let first = keys("the-first-root-token").await;
    let both = keys("the-second-root-token").await;
    assert_eq!(both[1], first[0]);
    wait(590).await;
    assert_eq!(keys("the-second-root-token").await, both);
    wait(20).await;
    assert_eq!(keys("the-second-root-token").await, json!([both[0]]));
}

#[apply(simulated_test!)]
async fn documents_of_writer_version_7_can_be_read() {
    let leat = Setup::new().await;
    leat.of_basin("PUT", "s", json!({"url": "ok"}))
        .await
        .is(201);
    thaw(
        &leat,
        0,
        "basins/test-basin",
        include_bytes!("../../fixtures/subscription-7-events.bin"),
    )
    .await;
    let shown = leat.show("s").await;
    assert_has(
        &shown,
        json!({"batch_bytes": 5_000, "park_after": 9, "pause_on_gone": true, "header_names": ["x-key"]}),
    );
    assert_has(
        &shown,
        json!({"signature": "standard-webhooks", "parked_events": 1, "failing_position": 2}),
    );
}
