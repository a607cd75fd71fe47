//! Saved states beside sweeps, erasures, backups and repairs.

use std::time::Duration;

use leat::api::{ApiOptions, Auth, RootToken, router};
use leat::store::Operation;
use leat::{Erase, NewEvent};
use serde_json::{Value, json};

use crate::helpers::backups::{DAY, keeping, small};
use crate::helpers::cluster::{Cluster, Process, basin, name, target};
use crate::helpers::erasure::{secret, secrets_in};
use crate::helpers::repair::repair;
use crate::helpers::requests::{call_path, send};

async fn call(process: &Process, method: &str, path: &str, body: &Value) -> (u16, Value) {
    call_path(process, method, &format!("s/{path}"), body).await
}

async fn append(process: &Process, data: &str) {
    let events = vec![NewEvent::new("noted", data.to_owned())];
    let appended = process
        .service
        .events()
        .append_events(&target("s"), events, None)
        .await;
    appended.expect("answered").expect("stored");
    process.service.wait_until_idle().await;
}

async fn read(process: &Process, name: &str) -> Value {
    let path = format!("events/query?state={name}");
    let (status, page) = call(process, "POST", &path, &json!({"query": []})).await;
    assert_eq!(status, 200, "{page}");
    page
}

/// Saves data as the state of all events so far.
async fn save(process: &Process, name: &str, data: &str) {
    let page = read(process, name).await;
    let body = json!({"name": name, "query": [], "position": page["head"], "edition": page["edition"], "data": data});
    let (status, answer) = call(process, "PUT", "state", &body).await;
    assert_eq!(status, 204, "{answer}");
}

/// Returns the number of orphans that the sweep has removed.
async fn sweep_after(cluster: &Cluster, days: u64) -> u64 {
    cluster.clock.advance_ms(days * DAY);
    let report = cluster.process().sweep().await.expect("swept");
    assert_eq!(report.failures, 0);
    report.orphans_removed
}

#[apply(simulated_test!)]
async fn the_cleanup_of_an_erasure_removes_the_states_with_its_content() {
    let cluster = small();
    let process = keeping(&cluster).await;
    append(&process, &secret(1)).await;
    save(&process, "before", &secret(1)).await;
    let erasures = process.service.erasures();
    let erased =
        Box::pin(erasures.erase_records(&(&basin()).into(), &name("s"), &Erase::positions([0])))
            .await;
    assert!(erased.expect("erased").is_complete);
    save(&process, "after", "without it").await;
    assert_eq!(secrets_in(&*cluster.store).await.len(), 1);

    for _ in 0..3 {
        sweep_after(&cluster, 1).await;
    }
    assert!(secrets_in(&*cluster.store).await.is_empty());
    assert_eq!(
        read(&cluster.process(), "after").await["state"]["data"],
        "without it"
    );
}

#[apply(simulated_test!)]
async fn sweeps_keep_a_state_and_its_edition_until_nobody_has_saved_it_for_months() {
    let cluster = small();
    let process = keeping(&cluster).await;
    append(&process, &"x".repeat(1_100)).await;
    save(&process, "old", &secret(1)).await;
    for (days, is_kept) in [(100, true), (100, false)] {
        cluster.clock.advance_ms(days * DAY);
        let process = cluster.process();
        save(&process, "used", "recent").await;
        // These appends leave orphans, and give the sweeper a reason for a visit.
        for _ in 0..20 {
            append(&process, &"x".repeat(1_100)).await;
        }
        assert!(sweep_after(&cluster, 9).await > 0, "the epoch must change");
        assert_eq!(
            read(&cluster.process(), "used").await["state"]["data"],
            "recent"
        );
        assert_eq!(
            secrets_in(&*cluster.store).await.len(),
            usize::from(is_kept)
        );
    }
}

#[apply(simulated_test!)]
async fn a_state_goes_with_its_expired_events_and_with_its_stream() {
    for is_deleted in [false, true] {
        let cluster = small();
        let process = keeping(&cluster).await;
        append(&process, "first").await;
        save(&process, "all", &secret(1)).await;
        if is_deleted {
            Box::pin(
                process
                    .service
                    .streams()
                    .delete_stream(&basin(), &name("s")),
            )
            .await
            .expect("deleted");
        } else {
            let router = router(process.service.clone(), ApiOptions::default());
            let request =
                http::Request::patch("/v1/streams/s").header("s2-basin", basin().as_str());
            let (status, text) =
                send(&router, request, r#"{"retention_policy":{"age":3600}}"#).await;
            assert_eq!(status, 200, "{text}");
        }
        for _ in 0..4 {
            sweep_after(&cluster, 1).await;
        }
        assert!(secrets_in(&*cluster.store).await.is_empty(), "{is_deleted}");
    }
}

#[apply(simulated_test!)]
async fn a_state_is_not_served_if_events_expire_while_it_is_loaded() {
    let cluster = small();
    let process = keeping(&cluster).await;
    append(&process, "first").await;
    let router = router(process.service.clone(), ApiOptions::default());
    let request = http::Request::patch("/v1/streams/s").header("s2-basin", basin().as_str());
    let (status, text) = send(&router, request, r#"{"retention_policy":{"age":100}}"#).await;
    assert_eq!(status, 200, "{text}");
    cluster.clock.advance_ms(60_000);
    append(&process, "second").await;
    save(&process, "all", "of both").await;
    assert_eq!(read(&process, "all").await["state"]["data"], "of both");

    let loads = process.faults.count(Operation::Get, "index/");
    process.faults.hold(Operation::Get, "index/");
    let expire = async {
        let faults = &process.faults;
        faults.seen(loads + 1, Operation::Get, "index/").await;
        cluster.clock.advance_ms(60_000);
        faults.release();
    };
    let (page, ()) = tokio::join!(read(&process, "all"), expire);
    assert_eq!(page.get("state"), None);
    assert_eq!(page["events"][0]["position"], 1);
}

#[apply(simulated_test!)]
async fn a_page_of_a_feed_that_began_before_an_erasure_has_the_edition_before_it() {
    let cluster = Cluster::new();
    let process = keeping(&cluster).await;
    let router = router(process.service.clone(), ApiOptions::default());
    let call = async |method: &str, path: &str, body: &str| {
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .header("s2-basin", basin().as_str());
        let (status, text) = send(&router, request, body).await;
        assert!(status < 300, "{text}");
        serde_json::from_str::<Value>(&text).expect("JSON")
    };
    let read_feed = || call("GET", "/v1/streams/$all/events", "");
    call(
        "PUT",
        &format!("/v1/basins/{}/feed", basin()),
        r#"{"history":false,"retention_policy":{"age":604800}}"#,
    )
    .await;
    append(&process, &json!(secret(1)).to_string()).await;
    call("PUT", "/v1/streams/$all/index", "{}").await;
    let before = read_feed().await;

    // The read has searched its version, and looks for further changes. A second read then loads the next version.
    let markers = "feed-markers/";
    let listings = process.faults.count(Operation::List, markers);
    process.faults.hold(Operation::List, markers);
    let erase = async {
        let faults = &process.faults;
        faults.seen(listings + 1, Operation::List, markers).await;
        let other = cluster.process();
        let erasures = other.service.erasures();
        let erased = Box::pin(erasures.erase_records(
            &(&basin()).into(),
            &name("s"),
            &Erase::positions([0]),
        ))
        .await;
        assert!(erased.expect("erased").is_complete);
        let release = async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            faults.release();
        };
        tokio::join!(read_feed(), release).0
    };
    let (during, after) = tokio::join!(read_feed(), erase);
    assert!(during.to_string().contains(&secret(1)), "{during}");
    assert_eq!(during["edition"], before["edition"]);
    assert_ne!(after["edition"], before["edition"]);
}

#[apply(simulated_test!)]
async fn a_state_is_only_for_a_whole_read_and_a_tolerance_only_for_a_condition() {
    let process = keeping(&small()).await;
    append(&process, "first").await;
    for (parameters, query) in [
        ("state=all&after=0", json!([])),
        ("state=all&before=1", json!([])),
        ("state=all&backwards=true", json!([])),
        ("", json!([{"types": ["noted"], "tolerate": 1}])),
    ] {
        let path = format!("events/query?{parameters}");
        let (status, answer) = call(&process, "POST", &path, &json!({"query": query})).await;
        assert_eq!(status, 422, "{parameters} {answer}");
    }
}

#[apply(simulated_test!)]
async fn a_caller_needs_all_events_to_get_a_state_and_also_append_to_save_one() {
    const ROOT: &str = "a-root-token-that-is-long-enough-for-this-test";
    let process = keeping(&small()).await;
    append(&process, "first").await;
    let options = ApiOptions {
        auth: Auth::Token(RootToken::new(ROOT).expect("valid")),
        ..ApiOptions::default()
    };
    let router = router(process.service.clone(), options);
    let call_as = async |token: &str, method: &str, path: &str, body: &Value| {
        let request = http::Request::builder()
            .method(method)
            .uri(format!("/v1/{path}"))
            .header("authorization", format!("Bearer {token}"))
            .header("s2-basin", basin().as_str());
        let (status, text) = send(&router, request, &body.to_string()).await;
        (
            status,
            serde_json::from_str::<Value>(&text).unwrap_or_default(),
        )
    };
    let query = json!([{"types": ["noted"]}]);
    let edition = &read(&process, "all").await["edition"];
    let state =
        json!({"name": "all", "query": query, "position": 0, "edition": edition, "data": 1});
    assert_eq!(call(&process, "PUT", "state", &state).await.0, 204);

    let cases = [
        (json!({"ops": ["read", "append"]}), true, 204),
        (json!({"ops": ["read"]}), true, 403),
        (json!({"ops": ["append"]}), false, 403),
        (json!({"ops": ["append"], "read_events": query}), false, 403),
    ];
    for (number, (mut scope, gets_state, status_of_save)) in cases.into_iter().enumerate() {
        scope["basins"] = json!({"prefix": ""});
        scope["streams"] = json!({"prefix": ""});
        let request = json!({"id": format!("token-{number}"), "scope": scope});
        let (_, issued) = call_as(ROOT, "POST", "access-tokens", &request).await;
        let token = issued["access_token"].as_str().expect("issued");
        let path = "streams/s/events/query?state=all";
        let (_, page) = call_as(token, "POST", path, &json!({"query": query})).await;
        assert_eq!(page.get("state").is_some(), gets_state, "{scope} {page}");
        let (status, answer) = call_as(token, "PUT", "streams/s/state", &state).await;
        assert_eq!(status, status_of_save, "{scope} {answer}");
    }
}

#[apply(simulated_test!)]
async fn a_backup_has_no_states() {
    let cluster = small();
    let process = keeping(&cluster).await;
    append(&process, "first").await;
    save(&process, "all", &secret(1)).await;
    process.save().await;
    let (copy, _) = process.copy(None).await;
    assert!(secrets_in(&copy.faults).await.is_empty());
    assert_eq!(read(&copy, "all").await["events"][0]["position"], 0);
}

#[apply(simulated_test!)]
async fn a_state_beyond_the_tail_shows_a_repair_that_events_were_lost() {
    let cluster = small();
    let process = keeping(&cluster).await;
    append(&process, "first").await;
    append(&process, "second").await;
    let key = process.service_list("manifest/").await.remove(0).key;
    let earlier = cluster
        .store
        .get(&key)
        .await
        .expect("read")
        .expect("exists");
    append(&process, "lost").await;
    save(&process, "all", "of the lost future").await;
    assert_eq!(repair(&cluster).await, "");

    cluster
        .store
        .put(&key, earlier.bytes)
        .await
        .expect("written");
    let shown = repair(&cluster).await;
    assert!(shown.contains("an earlier copy"), "{shown}");
    let process = cluster.process();
    append(&process, "another").await;
    assert_eq!(read(&process, "all").await.get("state"), None);
    assert_eq!(repair(&cluster).await, "");
}

#[apply(simulated_test!)]
async fn a_state_costs_a_read_one_request_and_a_save_two() {
    let cluster = small();
    let process = keeping(&cluster).await;
    append(&process, "first").await;
    let page = read(&process, "all").await;
    let requests_since = |before: usize| -> Vec<Operation> {
        let log = process.faults.log().split_off(before);
        log.into_iter().map(|(operation, _)| operation).collect()
    };

    let before = process.faults.log().len();
    let body =
        json!({"name": "all", "query": [], "position": 0, "edition": page["edition"], "data": 1});
    assert_eq!(call(&process, "PUT", "state", &body).await.0, 204);
    assert_eq!(requests_since(before), [Operation::Get, Operation::Put]);
    let before = process.faults.log().len();
    assert_eq!(read(&process, "all").await["state"]["data"], 1);
    assert_eq!(requests_since(before), [Operation::Get, Operation::Get]);
}
