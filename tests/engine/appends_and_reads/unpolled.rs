//! A future that nobody polls must block no other request.
//!
//! Most tests hold a store request until its consumer has turned away, and then release it. A request that does not end
//! then would keep its connection, its permit, and the lock of whatever it loads.

use std::time::Duration;

use axum::{Router, body::Body};
use futures::{StreamExt, stream};
use http::{Request, request};
use http_body_util::BodyExt;
use leat::api::{ApiOptions, Auth, RootToken, router};
use leat::backup::Expired;
use leat::engine;
use leat::runtime::memory::Budget;
use leat::storage::key;
use leat::store::Operation;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tower::ServiceExt;

use crate::helpers::backups::{keeping, restore, small, whole_basin};
use crate::helpers::cluster::{Cluster, Process, basin};
use crate::helpers::fake_store::Fault;
use crate::helpers::objects::manifest_key;
use crate::helpers::requests::{call, send};
use crate::helpers::restored_feeds::enable;

const MOMENT: Duration = Duration::from_millis(10);
const MINUTE: Duration = Duration::from_secs(60);

async fn open(app: Router, request: request::Builder, body: Body) -> Body {
    let request = request.header("s2-basin", basin().as_str()).body(body);
    let Ok(response) = app.oneshot(request.expect("valid")).await;
    assert_eq!(response.status(), 200);
    response.into_body()
}

fn follow() -> request::Builder {
    Request::get("/v1/streams/s/records?seq_num=0").header("accept", "text/event-stream")
}

/// Reads a response until one of its parts arrives during a held store request.
async fn read_until_held(process: &Process, body: &mut Body) {
    let read = async {
        while process.faults.held() == 0 {
            body.frame().await.expect("a part").expect("no error");
        }
    };
    timeout(MINUTE, read).await.expect("a request is held");
}

async fn wait_until_held(process: &Process) {
    let wait = async {
        while process.faults.held() == 0 {
            sleep(MOMENT).await;
        }
    };
    timeout(MINUTE, wait).await.expect("a request is held");
}

async fn assert_released_requests_end(process: &Process) {
    process.faults.release();
    sleep(MOMENT).await;
    assert_eq!(process.faults.held(), 0, "nobody polls these requests");
}

/// Runs `work` until one of its requests is held, and checks that it still polls that request a little later.
async fn assert_polls_held_request(process: &Process, work: impl Future) {
    let check = async {
        wait_until_held(process).await;
        sleep(5 * MOMENT).await;
        assert_released_requests_end(process).await;
    };
    tokio::join!(work, check);
}

#[apply(simulated_test!)]
async fn the_check_of_a_token_ends_although_its_client_has_stopped_reading() {
    const ROOT: &str = "root-token-of-this-test";
    let process = keeping(&Cluster::new()).await;
    process.append("s", &["x"]).await.expect("appended");
    let options = ApiOptions {
        auth: Auth::Token(RootToken::new(ROOT).expect("valid")),
        ..ApiOptions::default()
    };
    let app = router(process.service.clone(), options);
    let issue =
        Request::post("/v1/access-tokens").header("authorization", format!("Bearer {ROOT}"));
    let token =
        r#"{"id":"web","scope":{"basins":{"prefix":""},"streams":{"prefix":""},"ops":["read"]}}"#;
    let (_, issued) = send(&app, issue, token).await;
    let issued: Value = serde_json::from_str(&issued).expect("JSON");
    let token = issued["access_token"].as_str().expect("issued");
    let request = follow().header("authorization", format!("Bearer {token}"));
    let mut body = open(app, request, Body::empty()).await;

    process.faults.hold(Operation::Get, key::TOKENS);
    read_until_held(&process, &mut body).await;
    assert_released_requests_end(&process).await;
}

#[apply(simulated_test!)]
async fn a_follower_that_stops_reading_during_an_outage_does_not_block_its_stream() {
    let process = keeping(&Cluster::new()).await;
    process.append("s", &["x"]).await.expect("appended");
    let faults = &process.faults;
    faults.inject(Operation::Get, "manifest/", usize::MAX, Fault::Unavailable);
    let app = router(process.service.clone(), ApiOptions::default());
    let mut body = open(app, follow(), Body::empty()).await;
    body.frame().await.expect("a comment").expect("no error");
    let second_comment = timeout(Duration::from_secs(3), body.frame()).await;
    second_comment.expect_err("it is not due yet");

    faults.heal();
    faults.hold(Operation::Get, "manifest/");
    read_until_held(&process, &mut body).await;
    assert_released_requests_end(&process).await;
    assert_eq!(process.bodies("s").await, ["x"]);
}

#[apply(simulated_test!)]
async fn a_read_session_that_ends_early_does_not_block_the_chunk_that_it_was_loading() {
    let cluster = small();
    keeping(&cluster).await.append_chunks("s", 3).await;
    let process = cluster.process();
    process.faults.hold(Operation::GetRange, "data/");
    let (shutdown, draining) = watch::channel(false);
    let options = ApiOptions {
        draining,
        ..ApiOptions::default()
    };
    let app = router(process.service.clone(), options);
    let mut body = open(app, follow(), Body::empty()).await;

    let shut_down = async {
        wait_until_held(&process).await;
        shutdown.send_replace(true);
    };
    let (last_part, ()) = tokio::join!(body.frame(), shut_down);
    assert!(format!("{last_part:?}").contains("server_draining"));
    assert_released_requests_end(&process).await;
    assert_eq!(process.bodies("s").await.len(), 3);
}

#[apply(simulated_test!)]
async fn an_append_session_submits_its_waiting_input_but_no_more_if_its_client_stops_reading() {
    /// A frame with one empty record.
    const INPUT: &[u8] = &[0, 0, 3, 0, 0x0a, 0];
    let mut cluster = Cluster::new();
    // Each input waits for the memory of the one before it.
    cluster.options.memory = Budget::new(100);
    let process = keeping(&cluster).await;
    let app = router(process.service.clone(), ApiOptions::default());
    let request = Request::post("/v1/streams/s/records")
        .version(http::Version::HTTP_2)
        .header("content-type", "s2s/proto");
    let inputs = stream::iter([INPUT; 10]).map(Ok::<_, !>);
    let mut acks = open(app, request, Body::from_stream(inputs)).await;

    acks.frame().await.expect("a part").expect("no error");
    sleep(MINUTE).await;
    assert_eq!(process.tail("s").await.expect("readable"), 2);
    assert!(!cluster.options.memory.is_short());

    acks.collect().await.expect("no error");
    assert_eq!(process.tail("s").await.expect("readable"), 10);
}

#[apply(simulated_test!)]
async fn a_walk_completes_its_listing_while_its_consumer_is_busy() {
    let cluster = small();
    let writer = keeping(&cluster).await;
    for number in 0..1_000 {
        let stream = format!("{number:03}");
        writer.append(&stream, &["x"]).await.expect("appended");
    }
    // When the backup waits for the copy of this stream, the walk has asked for the second page of the catalog.
    writer.append_chunks("800", 1).await;
    let process = cluster.process();
    let faults = &process.faults;
    faults.inject(
        Operation::GetRange,
        "data/",
        usize::MAX,
        Fault::Delay(20 * MOMENT),
    );
    faults.inject_after((1, 1), Operation::List, "catalog/", Fault::Held);

    assert_polls_held_request(&process, Box::pin(process.save())).await;
}

#[apply(simulated_test!)]
async fn a_feed_loads_other_streams_while_it_searches_for_the_repeats_of_a_restored_one() {
    let mut cluster = small();
    let writer = keeping(&cluster).await;
    enable(&writer).await;
    writer.append("restored", &["x"]).await.expect("appended");
    writer.save().await;
    for _ in 0..3 {
        writer.append_chunks("other", 2).await;
        writer.tail("$all").await.expect("collected");
    }
    writer.sweep().await.expect("swept");
    let lost = manifest_key(&writer, "restored").await;
    cluster.store.delete(&lost).await.expect("deleted");
    let writer = cluster.process();
    let restored = restore(&writer, whole_basin(), Expired::Remove).await;
    restored.expect("restored");
    writer.append("other", &["x"]).await.expect("appended");
    // One step must take the changes of both streams.
    cluster.clock.advance_ms(1_000);
    cluster.options = engine::Options::default();

    let process = cluster.process();
    let faults = &process.faults;
    faults.hold(Operation::Get, &manifest_key(&writer, "other").await);
    // The search begins after the load of the other stream, and outlasts it.
    faults.inject(Operation::Get, &lost, 1, Fault::Delay(MOMENT));
    faults.inject(
        Operation::GetRange,
        "data/",
        usize::MAX,
        Fault::Delay(20 * MOMENT),
    );
    let collect = async { process.tail("$all").await.expect("collected") };
    assert_polls_held_request(&process, Box::pin(collect)).await;
}

#[apply(simulated_test!)]
async fn a_stopping_server_cancels_its_search_for_subscriptions() {
    let process = keeping(&Cluster::new()).await;
    process.append("s", &["x"]).await.expect("appended");
    let path = "/v1/basins/test-basin/subscriptions";
    let settings = r#"{"url":"receiver","stream":"s","position":1}"#;
    call(&process, "PUT", &format!("{path}/first"), settings).await;
    let faults = &process.faults;
    faults.inject(Operation::List, "subscriptions/entries/", 1, Fault::Held);
    faults.inject(Operation::Put, "subscriptions/handed-over", 1, Fault::Hang);
    let (stop, stopped) = watch::channel(false);
    let deliveries = tokio::spawn(
        process
            .service
            .subscriptions()
            .clone()
            .run_deliveries(stopped),
    );
    wait_until_held(&process).await;
    // This starts a scheduler, so the server has something to hand over.
    call(&process, "PUT", &format!("{path}/second"), settings).await;
    sleep(MOMENT).await;

    stop.send_replace(true);
    sleep(MOMENT).await;
    assert!(!deliveries.is_finished());
    assert_released_requests_end(&process).await;
}
