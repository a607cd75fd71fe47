//! Clients in JavaScript with a function behind gateways: the TypeScript SDK of S2, and the web console in Chromium.

use std::process::Command;
use std::time::Duration;

use crate::function::{Environment, Function};
use crate::gateway_events::Gateway;
use crate::gateway_server;
use crate::support::tools;

/// Short, so that live reads have to reconnect.
const TIMEOUT: Duration = Duration::from_secs(6);

/// A script and the number of its steps, so that a missing step is noticed.
type Script = (fn() -> Command, usize);

const SDK: Script = (sdk, 37);
const CONSOLE: Script = (console, 4);

fn sdk() -> Command {
    let mut node = tools::node_script("tests/conformance/ts", "session.mjs");
    node.args(["fetch", "function"])
        .env("S2_ACCESS_TOKEN", "test");
    node
}

fn console() -> Command {
    let mut node = tools::node_script("tests/conformance/console", "function.mjs");
    node.envs(tools::chromium_variables());
    node
}

async fn run((script, steps): Script, responses: &str, gateway: Gateway) {
    let variables = [("LEAT_RESPONSES", responses)];
    let function = Function::with(&variables).await;
    // A live read occupies an environment.
    let _more: Vec<_> = (0..3)
        .map(|_| Environment::start(&function.runtime, &function.store(), &variables))
        .collect();
    let url = gateway_server::open(&function.runtime, gateway, TIMEOUT).await;
    let output = tokio::task::spawn_blocking(move || {
        let mut node = script();
        node.env("LEAT_URL", &url)
            .env("S2_ACCOUNT_ENDPOINT", &url)
            .env("S2_BASIN_ENDPOINT", &url);
        node.output().expect("node can be run")
    });
    let output = output.await.unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "{gateway:?}, {responses}:\n{stdout}\n{stderr}"
    );
    let last = format!("{steps} steps passed");
    assert_eq!(
        stdout.lines().last(),
        Some(&*last),
        "{gateway:?}, {responses}:\n{stdout}"
    );
    assert_eq!(
        function.runtime.gone(),
        0,
        "a response came after its deadline"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs node: run `just repetitions`"]
async fn the_typescript_sdk_works_with_streamed_responses() {
    run(SDK, "stream", Gateway::Url).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs node: run `just repetitions`"]
async fn the_typescript_sdk_works_with_buffered_responses() {
    run(SDK, "buffer", Gateway::Rest).await;
    run(SDK, "buffer", Gateway::Balancer).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs node and a browser: run `just repetitions`"]
async fn the_console_follows_streams_behind_gateways() {
    run(CONSOLE, "stream", Gateway::Url).await;
    run(CONSOLE, "buffer", Gateway::Rest).await;
}
