//! The official clients fail, and do not just end, when their token is revoked or expires while they follow.
//!
//! Each script reads lines with a token, and follows the stream `s` with it. It prints each record, and then `failed` or `ended`.

use std::process::{Command, Stdio};
use std::time::Duration;

use futures::future::join_all;
use leat::types::time::{Clock, rfc3339};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;

use crate::replaceable_server::{ROOT_TOKEN, closed};
use crate::support::client::{Client, unique};
use crate::support::lambda::function::Function;
use crate::support::lambda::{gateway_events::Gateway, gateway_server};
use crate::support::{server::ServerOptions, tools};

const LIFETIME_MS: u64 = 10_000;
/// Only ends a test that would hang.
const TIMEOUT: Duration = Duration::from_secs(60);

fn scripts() -> Vec<Command> {
    let node = |folder, transport| {
        let mut script = tools::node_script(folder, "follower.mjs");
        script.arg(transport);
        script
    };
    vec![
        node("tests/conformance/ts", "fetch"),
        node("tests/conformance/ts", "s2s"),
        node("tests/conformance/ds", "sse"),
        tools::python_script_with("s2_sessions", "s2_follower"),
        durable_in_python("long-poll"),
    ]
}

fn durable_in_python(live: &str) -> Command {
    let mut script = tools::python_script_with("durable_streams_client", "durable_follower");
    script.arg(live);
    script
}

async fn run_all(url: &str, scripts: Vec<Command>) {
    let root = Client::at(url, "test-basin").with_token(ROOT_TOKEN);
    root.create_basin(json!({})).await;
    root.stream("s").await;
    root.append_bodies("s", &["record"]).await;
    let create = root.put("/stream/s").json(&json!(["record"]));
    assert_eq!(create.open().await.unwrap().status(), 201);
    join_all(scripts.into_iter().map(|script| run(&root, script))).await;
}

async fn run(root: &Client, script: Command) {
    let name = format!("{script:?}");
    let mut child = tokio::process::Command::from(script)
        .env("LEAT_URL", &root.url)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut expect = async |expected: &str| {
        let line = timeout(TIMEOUT, output.next_line()).await.expect(&name);
        assert_eq!(line.unwrap().as_deref(), Some(expected), "{name}");
    };
    // The revocation comes first, so that the start of the script takes nothing from the lifetime of a token.
    for lifetime_ms in [None, Some(LIFETIME_MS)] {
        let id = unique("follower");
        let all = json!({"prefix": ""});
        let scope = json!({"basins": all, "streams": all, "ops": ["read"]});
        let mut token = json!({"id": id, "scope": scope});
        if let Some(lifetime_ms) = lifetime_ms {
            token["expires_at"] = rfc3339(Clock::system().now_ms() + lifetime_ms).into();
        }
        let issued = root
            .post("/access-tokens")
            .json(&token)
            .send()
            .await
            .is(201)
            .json();
        let line = format!("{}\n", issued["access_token"].as_str().unwrap());
        input.write_all(line.as_bytes()).await.unwrap();
        expect("record").await;
        if lifetime_ms.is_none() {
            root.delete(&format!("/access-tokens/{id}"))
                .send()
                .await
                .is(204);
        }
        expect("failed").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_fail_on_a_server_and_on_a_function() {
    let for_function = scripts();
    let mut for_server = scripts();
    // This client never reconnects, so only an aborted body makes it fail.
    for_server.push(durable_in_python("sse"));
    let server = closed(ServerOptions::on("memory:")).start();
    // All requests go to this one process, so the test also fails if it exits.
    let function = Function::with(&[
        ("LEAT_STORE", "memory:"),
        ("LEAT_AUTH", ""),
        ("LEAT_ROOT_TOKEN", ROOT_TOKEN),
        ("AWS_LAMBDA_MAX_CONCURRENCY", "16"),
    ])
    .await;
    let gateway = gateway_server::open(&function.runtime, Gateway::Url, TIMEOUT * 2).await;
    tokio::join!(
        run_all(&server.url, for_server),
        run_all(&gateway, for_function)
    );
}
