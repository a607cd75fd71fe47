//! Leat with the software of other projects: SDKs and test suites, a browser, S3 servers and a Lambda emulator.
//!
//! | Run | Command |
//! |---|---|
//! | everything | `just conformance repetitions` |
//! | one SDK of S2 | `cargo test --test conformance typescript`, or `python`, or `rust` |
//! | Durable Streams | `cargo test --test conformance durable_streams` |
//! | Yjs, LiveStore, and the manual's samples for official clients | `cargo test --test conformance programs::` |
//! | the page of `examples/browser` | `cargo test --test conformance browser` |
//! | the shop in Rust | `cargo test --test conformance rust_shop` |
//! | the other examples | `cargo test --test conformance examples` |
//! | the commands in the documentation | `LEAT_TEST_PAGES=README.md cargo test --test conformance pages` |
//! | the packages in `integrations` | `cargo test --test conformance integration` |
//! | `template.yaml` on an emulator | `cargo test --test conformance deployment` |
//! | a stand-in for Lambda Web Functions | `cargo test --test conformance web_function` |
//! | MinIO | `cargo test --test conformance minio` |
//! | the web console | `cargo test --test conformance console` |
//! | the `s2` command line, not in CI | `just cli-tour` |
//!
//! The tests install what they need below the target folder, with pinned versions, except Node, Python and Chromium.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "a test may fail loudly, and reads its own environment and clock"
)]

#[path = "../support/mod.rs"]
mod support;

mod browser;
// Its test waits for minutes, so its name lets it begin early.
mod commands_in_pages;
mod console;
mod delivery;
mod deployment;
mod durable_streams;
mod examples;
mod function;
mod integrations;
mod links;
mod migration;
mod minio;
mod programs;
mod replaceable_server;
mod revocation;
mod rust_shop;
mod unsafe_stores;
mod web_function;
mod webhooks;

use replaceable_server::{ROOT_TOKEN, ReplaceableServer, Replacement, closed};
use serde_json::json;
use support::client::Client;
use support::server::{Server, ServerOptions};
use support::{s3::S3, tools};

const TYPESCRIPT: &str = "tests/conformance/ts";

/// Number of steps in the scripts, so that a missing step is noticed.
const TYPESCRIPT_STEPS: usize = 41;
const TYPESCRIPT_SESSION_STEPS: usize = 21;
const PYTHON_SESSION_STEPS: usize = 29;
const STREAM_SUITE_TESTS: usize = 84;

fn run_typescript_over_both_transports(options: &ServerOptions) {
    for transport in ["fetch", "s2s"] {
        let mut script = tools::node_script(TYPESCRIPT, "session.mjs");
        script.arg(transport);
        ReplaceableServer::start(options, Replacement::Never).run(script, TYPESCRIPT_STEPS);
    }
}

#[test]
fn the_typescript_sdk_works_on_a_local_folder() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    run_typescript_over_both_transports(&closed(ServerOptions::on_folder(folder.path())));
}

#[test]
fn the_typescript_sdk_works_on_an_s3_compatible_server() {
    let server = S3::ministack("s3");
    let options = ServerOptions::on(&server.store("sdk")).variables(&server.variables());
    run_typescript_over_both_transports(&closed(options));
}

#[test]
fn the_typescript_sdk_keeps_its_sessions_when_the_server_drains() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = ReplaceableServer::start(
        &ServerOptions::on_folder(folder.path()),
        Replacement::ByShutdown,
    );
    server.run(
        tools::node_script(TYPESCRIPT, "sessions.mjs"),
        TYPESCRIPT_SESSION_STEPS,
    );
}

#[test]
fn the_python_sdk_keeps_its_sessions_when_the_server_is_killed() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = ReplaceableServer::start(
        &closed(ServerOptions::on_folder(folder.path())),
        Replacement::ByKill,
    );
    server.run(tools::python_script("s2_sessions"), PYTHON_SESSION_STEPS);
}

/// Issues an access token for everything.
async fn issue_token(root: &Client, id: &str) -> String {
    let all = json!({"prefix": ""});
    let both = json!({"read": true, "write": true});
    let groups = json!({"account": both, "basin": both, "stream": both});
    let scope = json!({"basins": all, "streams": all, "access_tokens": all, "op_groups": groups});
    let answer = root
        .post("/access-tokens")
        .json(&json!({"id": id, "scope": scope}))
        .send()
        .await
        .is(201);
    answer.json()["access_token"]
        .as_str()
        .expect("a token")
        .to_owned()
}

/// Runs a test suite of the `s2-sdk` crate with an access token, and checks that none is skipped.
fn run_rust_suite(suite: &str, passed: usize) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    run_rust_suite_on(
        &closed(ServerOptions::on_folder(folder.path())).start(),
        suite,
        passed,
    );
}

fn run_rust_suite_on(server: &Server, suite: &str, passed: usize) {
    let root = Client::on(server, "none").with_token(ROOT_TOKEN);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let token = runtime.block_on(issue_token(&root, "suite"));
    let mut command = tools::rust_sdk_suite(suite);
    // With this variable, the metrics must have values.
    command.env("S2_METRICS_LONG", "1");
    let command =
        replaceable_server::endpoints(&mut command, &server.url).env("S2_ACCESS_TOKEN", token);
    let output = command.output().expect("cargo can be run");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "{stdout}\n{stderr}\n--- server log ---\n{}",
        server.log()
    );
    let expected = format!(
        "test result: ok. {passed} passed; 0 failed; 0 ignored; 0 measured; 0 filtered out"
    );
    assert!(
        stdout.contains(&expected),
        "not as expected: {expected}\n{stdout}"
    );
}

#[test]
fn the_rust_sdk_passes_its_account_suite() {
    run_rust_suite("account_ops", 18);
}

#[test]
fn the_rust_sdk_passes_its_basin_suite() {
    run_rust_suite("basin_ops", 43);
}

#[test]
fn the_rust_sdk_passes_its_metrics_suite() {
    run_rust_suite("metrics_ops", 20);
}

#[test]
fn the_rust_sdk_passes_its_stream_suite() {
    run_rust_suite("stream_ops", STREAM_SUITE_TESTS);
}
