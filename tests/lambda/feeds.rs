//! Feeds on a function.

use std::time::Duration;

use serde_json::{Value, json};

use crate::function::{
    BASIN, Environment, Function, TIMEOUT, append, call, create_basin, follow, read, reply, send,
};
use crate::gateway_events::{Call, GATEWAYS, Gateway};
use crate::live_reads::until;
use crate::runtime_api::Runtime;
use crate::support::fault_proxy::{Fault, FaultProxy};
use crate::support::s3::{self, S3};

const SHORT: Duration = Duration::from_secs(3);

fn enable() -> Call {
    let week = json!({"history": false, "retention_policy": {"age": 604_800}});
    call("PUT", &format!("/basins/{BASIN}/feed")).json(&week)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_feed_is_read_and_followed_across_environments() {
    let function = Function::with_basin(&[]).await;
    let _second = Environment::start(&function.runtime, &function.store(), &[]);
    function.call(Gateway::Url, enable()).await.is(200);
    let mut expected = Vec::new();
    for gateway in GATEWAYS {
        expected.push(format!("{gateway:?}"));
        function
            .call(
                gateway,
                append(&format!("{gateway:?}"), &format!("{gateway:?}")),
            )
            .await
            .is(200);
        assert_eq!(
            function
                .call(gateway, read("$all", "seq_num=0&types=record"))
                .await
                .bodies(),
            expected
        );
    }
    let mut following = function
        .runtime
        .invoke(&follow("$all", "prefix=a").event(Gateway::Url), TIMEOUT);
    assert_eq!(following.head().await.status, 200);
    let mut got = String::new();
    for (stream, body, part) in [("b", "other", "progress"), ("a", "wanted", "wanted")] {
        function
            .call(Gateway::Url, append(stream, body))
            .await
            .is(200);
        until(&mut following, &mut got, part).await;
    }
    assert!(!got.contains("other"), "{got}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_reach_the_deadline_say_how_to_continue() {
    let server = S3::shared().await;
    let proxy = FaultProxy::before(&server.address).await;
    let variables = s3::variables(&proxy.address);
    let variables: Vec<(&str, &str)> = variables
        .iter()
        .map(|(name, value)| (&**name, &**value))
        .collect();
    let runtime = Runtime::start().await;
    let environment = Environment::start(&runtime, &server.store("feed"), &variables);
    let hurried = |call: Call| {
        reply(
            runtime.invoke(&call.event(Gateway::Url), SHORT),
            Gateway::Url,
        )
    };
    create_basin(&runtime).await;
    send(&runtime, Gateway::Url, &append("b", "before"))
        .await
        .is(200);
    proxy.inject("GET", "catalog", usize::MAX, Fault::Held);
    hurried(enable())
        .await
        .refused(503, "unavailable", "repeat the request");
    proxy.release();
    assert_eq!(
        send(&runtime, Gateway::Url, &enable()).await.is(200).json()["state"],
        "active"
    );

    send(&runtime, Gateway::Url, &append("b", "after"))
        .await
        .is(200);
    assert_eq!(
        send(&runtime, Gateway::Url, &read("$all", "seq_num=0"))
            .await
            .bodies(),
        ["after"]
    );
    let batch: Value = hurried(read("$all", "seq_num=0&prefix=a&wait=60"))
        .await
        .is(200)
        .json();
    assert_eq!(
        batch["records"][0]["headers"],
        json!([["leat-type", "progress"]]),
        "{batch}"
    );
    assert_eq!(runtime.gone(), 0);
    assert!(
        !environment.log().contains("background work did not finish"),
        "{}",
        environment.log()
    );
}
