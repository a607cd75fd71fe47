//! How a Web Function ends: after a signal, without one, and when its credentials have expired.

use std::time::{SystemTime, UNIX_EPOCH};

use super::{BASIN, Bucket, Environment, one_record};
use crate::support::client::{WITHIN, eventually};
use crate::support::fault_proxy::{ANY, Fault};

/// Sum of the appends of the last hour in the usage that this environment sees.
async fn appends(environment: &Environment) -> f64 {
    let now_secs = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs();
    let start = now_secs - 3_600;
    let path =
        format!("/metrics/{BASIN}?set=append-ops&interval=hour&start={start}&end={now_secs}");
    let usage = environment.client.get(&path).send().await.is(200).json();
    let points = usage["values"][0]["accumulation"]["values"].as_array();
    points
        .into_iter()
        .flatten()
        .map(|point| point[1].as_f64().unwrap())
        .sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_sigterm_it_ends_its_followers_and_writes_usage_and_metrics() {
    let bucket = Bucket::new().await;
    let variables = [
        ("LEAT_WEB_FUNCTION_NAME", "shop"),
        ("LEAT_WEB_TIMEOUT_SECS", "900"),
        ("LEAT_USAGE_INTERVAL_MS", "3600000"),
    ];
    let mut environment = bucket.start_with_stream(&variables).await;
    let first = environment.metrics();
    let directive = &first["_aws"]["CloudWatchMetrics"][0];
    assert_eq!(directive["Dimensions"][0][0], "FunctionName", "{first}");
    assert_eq!(first["FunctionName"], "shop", "{first}");

    let mut events = environment.client.follow("s", "seq_num=1").await;
    environment.process.signal("TERM");
    let end = events.rest().await.pop().unwrap();
    assert_eq!(end.json()["code"], "server_draining");
    assert!(environment.process.wait(WITHIN).success());
    let last = environment.metrics();
    assert!(last["Commits"].as_u64() >= Some(1), "{last}");
    assert!(last["StoreDollars"].as_f64() > Some(0.0), "{last}");
    assert_eq!(appends(&bucket.start(&[])).await, 1.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_sigterm_it_does_not_wait_for_a_store_that_hangs() {
    let bucket = Bucket::new().await;
    let variables = [
        ("LEAT_WEB_TIMEOUT_SECS", "900"),
        ("LEAT_APPEND_TIMEOUT_MS", "600000"),
    ];
    let mut environment = bucket.start_with_stream(&variables).await;
    environment.metrics();
    bucket.proxy.inject(ANY, "", usize::MAX, Fault::Held);
    let append = environment
        .client
        .post("/streams/s/records")
        .json(&one_record("maybe"));
    let append = tokio::spawn(append.try_send());
    bucket.proxy.has_met(1).await;
    environment.process.signal("TERM");
    assert_eq!(environment.process.wait(WITHIN).code(), Some(1));
    assert!(append.await.unwrap().is_err());
    assert!(
        environment
            .log()
            .contains("some requests did not finish in time")
    );
    assert_eq!(environment.metrics()["FunctionName"], "leat-web");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_writes_its_usage_without_a_request_or_a_signal() {
    let bucket = Bucket::new().await;
    let _idle = bucket
        .start_with_stream(&[("LEAT_USAGE_INTERVAL_MS", "1000")])
        .await;
    let other = bucket.start(&[]);
    eventually("the usage is stored", async || appends(&other).await == 1.0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_ends_when_its_credentials_have_expired() {
    for (method, status, code) in [
        ("PUT", 400, "ExpiredToken"),
        ("GET", 403, "ExpiredToken"),
        ("GET", 400, "TokenRefreshRequired"),
        ("PUT", 400, "InvalidToken"),
    ] {
        let bucket = Bucket::new().await;
        let mut environment = bucket.start_with_stream(&[]).await;
        bucket
            .proxy
            .inject(method, "", usize::MAX, Fault::Refuse(status, code));
        let refused = environment.client.append("new", one_record("x")).await;
        assert!(refused.status >= 500, "{refused:?}");
        assert_eq!(environment.process.wait(WITHIN).code(), Some(1), "{code}");
        let log = environment.log();
        let is_explained =
            |line: &str| line.contains("so this process ends") && line.contains(code);
        assert!(log.lines().any(is_explained), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_continues_after_other_refusals_of_the_store() {
    let bucket = Bucket::new().await;
    let environment = bucket.start_with_stream(&[]).await;
    for (status, code) in [
        (403, "AccessDenied"),
        (403, "RequestTimeTooSkewed"),
        (403, "SignatureDoesNotMatch"),
        (400, "InvalidArgument"),
    ] {
        bucket
            .proxy
            .inject(ANY, "", usize::MAX, Fault::Refuse(status, code));
        let refused = environment.client.get("/basins").send().await;
        assert!(refused.status >= 500, "{refused:?}");
        bucket.proxy.heal();
        environment.client.append_bodies("s", &[code]).await;
    }
    assert!(!environment.log().contains("so this process ends"));
}
