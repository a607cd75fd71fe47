//! Metrics that a function writes for CloudWatch.

use serde_json::Value;

use crate::function::{Function, TIMEOUT, append, call};
use crate::gateway_events::Gateway;

fn entry(function: &mut Function) -> Value {
    let line = function.environment.line();
    serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_function_writes_its_metrics_once_a_minute_and_at_its_end() {
    // The first request creates a basin.
    let mut function = Function::with_basin(&[]).await;
    let first = entry(&mut function);
    assert_eq!(first["FunctionName"], "leat", "{first}");
    let directive = &first["_aws"]["CloudWatchMetrics"][0];
    assert_eq!(directive["Dimensions"][0][0], "FunctionName", "{first}");
    for metric in directive["Metrics"].as_array().unwrap() {
        let value = &first[metric["Name"].as_str().unwrap()];
        assert!(value.is_u64() || value[0].is_f64(), "{metric}: {first}");
    }
    let requests = first["StoreRequests"].as_u64().unwrap();
    assert_eq!(
        first["StoreRequestDuration"].as_array().unwrap().len() as u64,
        requests,
        "{first}"
    );

    function
        .call(Gateway::Url, call("GET", "/streams"))
        .await
        .is(200);
    function.call(Gateway::Url, append("s", "x")).await.is(200);
    function.call(Gateway::Url, append("s", "y")).await.is(200);
    function.environment.signal("TERM");
    function.environment.wait(TIMEOUT);
    let last = entry(&mut function);
    // The first append creates its stream in the same commit.
    assert_eq!(last["Commits"], 2, "{last}");
    assert!(
        last["_aws"]["Timestamp"].as_u64() > first["_aws"]["Timestamp"].as_u64(),
        "{last}"
    );
}
