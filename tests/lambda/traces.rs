//! Traces of a function.

use crate::function::{Function, append};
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
