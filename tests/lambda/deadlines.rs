//! The deadline of an invocation ends its request. `src/lambda/tests.rs` checks when, in simulated time.

use std::time::Duration;

use crate::function::{Environment, TIMEOUT, append, create_basin, follow, read, reply, send};
use crate::gateway_events::Gateway;
use crate::runtime_api::Runtime;
use crate::support::fault_proxy::{ANY, Fault, FaultProxy};
use crate::support::s3::{self, S3};

const SHORT: Duration = Duration::from_secs(3);
/// Long enough that small delays do not matter.
const LONGER: Duration = Duration::from_secs(6);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_ends_before_the_deadline_when_the_store_does_not_respond() {
    tokio::join!(
        hold_requests(Gateway::Url, "held-url"),
        hold_requests(Gateway::Http, "held-http")
    );
}

async fn hold_requests(gateway: Gateway, prefix: &str) {
    let server = S3::shared().await;
    let proxy = FaultProxy::before(&server.address).await;
    let mut variables = s3::variables(&proxy.address);
    // Otherwise the engine would time out first.
    variables.push(("LEAT_APPEND_TIMEOUT_MS".to_owned(), "60000".to_owned()));
    let variables: Vec<(&str, &str)> = variables
        .iter()
        .map(|(n, v)| (n.as_str(), v.as_str()))
        .collect();
    let runtime = Runtime::start().await;
    let _environment = Environment::start(&runtime, &server.store(prefix), &variables);
    create_basin(&runtime).await;
    send(&runtime, Gateway::Url, &append("s", "zero"))
        .await
        .is(200);
    proxy.inject(ANY, "", usize::MAX, Fault::Held);
    let held = runtime.invoke(&append("s", "maybe").event(gateway), LONGER);
    reply(held, gateway)
        .await
        .refused(500, "storage", "may or may not");
    // A read waits 4 s for the store.
    for (limit, status, code) in [(TIMEOUT, 503, "unavailable"), (SHORT, 500, "storage")] {
        let held = runtime.invoke(&read("s", "seq_num=0").event(gateway), limit);
        reply(held, gateway).await.refused(status, code, "");
        // The append still keeps the function busy, and AWS starts no invocation there meanwhile.
        runtime.wait_until_idle().await;
    }
    // Server-sent events end before the deadline, so that the client reconnects.
    let held = runtime.invoke(&follow("s", "seq_num=0").event(gateway), LONGER);
    let events = reply(held, gateway).await.is(200).text();
    assert!(
        events.contains("event: error\ndata: {\"code\":\"unavailable\""),
        "{events}"
    );
    proxy.release();
    runtime.wait_until_idle().await;
    // A read shows the outcome, and appends work again.
    let before = send(&runtime, gateway, &read("s", "seq_num=0"))
        .await
        .is(200)
        .bodies();
    let ack = send(&runtime, gateway, &append("s", "after"))
        .await
        .is(200)
        .json();
    let after = send(&runtime, gateway, &read("s", "seq_num=0"))
        .await
        .is(200)
        .bodies();
    assert_eq!(ack["end"]["seq_num"], after.len());
    assert!(
        after.starts_with(&before) && after.ends_with(&["after".to_owned()]),
        "{after:?}"
    );
    assert!(
        after.iter().filter(|body| *body == "maybe").count() <= 2,
        "{after:?}"
    );
    assert_eq!(runtime.gone(), 0);
}
