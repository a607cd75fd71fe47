//! Usage for metrics: when a function writes what it has counted.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::function::{BASIN, Environment, Function, TIMEOUT, append, call, send};
use crate::gateway_events::{Call, Gateway};
use crate::runtime_api::Runtime;

/// Sum of the appends of the last hour, as another environment sees it.
async fn appends(function: &Function) -> f64 {
    let runtime = Runtime::start().await;
    let _environment = Environment::start(&runtime, &function.store(), &[]);
    appends_seen_by(&runtime).await
}

pub async fn appends_seen_by(runtime: &Runtime) -> f64 {
    let now_secs = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs();
    let query = format!(
        "set=append-ops&interval=hour&start={}&end={now_secs}",
        now_secs - 3_600
    );
    let request = Call::new("GET", &format!("/v1/metrics/{BASIN}?{query}"));
    let response = send(runtime, Gateway::Url, &request).await.is(200).json();
    let points = response["values"][0]["accumulation"]["values"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    points.iter().map(|point| point[1].as_f64().unwrap()).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_function_writes_its_usage_when_aws_ends_its_environment() {
    let mut function = Function::with_basin(&[]).await;
    function.call(Gateway::Url, append("s", "x")).await.is(200);
    function
        .call(Gateway::Url, call("GET", "/streams"))
        .await
        .is(200);
    function.environment.signal("TERM");
    let ended = function.environment.wait(TIMEOUT);
    assert!(ended.success(), "{ended}\n{}", function.environment.log());
    assert_eq!(appends(&function).await, 1.0);
}
