//! Traces of a function.

use std::time::Duration;

use crate::function::{Function, append, call, reply};
use crate::gateway_events::Gateway;
use crate::support::collector::Collector;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_function_sends_the_trace_of_a_request_before_it_is_frozen() {
    let collector = Collector::start().await;
    let function =
        Function::with_basin(&[("LEAT_OTLP_ENDPOINT", &collector.url), ("LEAT_LOG", "warn")]).await;
    function.call(Gateway::Url, append("s", "x")).await.is(200);
    let names: Vec<_> = collector
        .spans()
        .into_iter()
        .map(|span| span.name)
        .collect();
    assert!(
        names
            .iter()
            .any(|name| name == "POST /v1/streams/{stream}/records"),
        "{names:?}"
    );
    assert!(names.iter().any(|name| name == "store create"), "{names:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_function_stops_waiting_for_a_silent_collector() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", silent.local_addr().unwrap());
    let function = Function::with_basin(&[("LEAT_OTLP_ENDPOINT", &url)]).await;
    // This invocation is shorter than the timeout of the collector.
    let event = call("GET", "/streams").event(Gateway::Url);
    let invocation = function.runtime.invoke(&event, Duration::from_secs(3));
    reply(invocation, Gateway::Url).await.is(200);
    function.runtime.wait_until_idle().await;
    let mut environment = function.environment;
    environment.kill_9();
    assert!(!environment.log().contains("did not finish"));
}
