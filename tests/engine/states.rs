//! Saved states beside sweeps, erasures, backups and repairs.

use leat::api::{ApiOptions, router};
use leat::store::Operation;
use leat::{Erase, NewEvent};
use serde_json::{Value, json};

use crate::backups::{DAY, keeping, small};
use crate::cluster::{Cluster, Process, basin, name, target};
use crate::erasure::{secret, secrets_in};
use crate::library::send;
use crate::repair::repair;

async fn call(process: &Process, method: &str, path: &str, body: &Value) -> (u16, Value) {
    let router = router(process.service.clone(), ApiOptions::default());
    let request = http::Request::builder()
        .method(method)
        .uri(format!("/v1/streams/s/{path}"))
        .header("s2-basin", basin().as_str());
    let (status, text) = send(&router, request, &body.to_string()).await;
    (status, serde_json::from_str(&text).unwrap_or_default())
}

async fn append(process: &Process, data: &str) {
    let events = vec![NewEvent::new("noted", data.to_owned())];
    let appended = process
        .service
        .events()
        .append(&target("s"), events, None)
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
        Box::pin(erasures.erase(&(&basin()).into(), &name("s"), &Erase::positions([0]))).await;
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
            Box::pin(process.service.delete_stream(&basin(), &name("s")))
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
