//! The public test suite of Durable Streams, under both URL prefixes and through a function, and its published clients.

use std::process::{Command, Output};

use serde_json::Value;

use crate::replaceable_server::{ReplaceableServer, Replacement};
use crate::support::lambda::function::{Function, TIMEOUT};
use crate::support::lambda::{gateway_events::Gateway, gateway_server};
use crate::support::{server::ServerOptions, tools};

/// The Node package with the suite and the clients.
const FOLDER: &str = "tests/conformance/ds";
const VITEST: &str = "node_modules/vitest/vitest.mjs";
/// Tests in the suite, without its optional subscriptions.
const CASES: usize = 332;
/// Tests of the optional subscriptions.
const SUBSCRIPTION_CASES: usize = 6;
/// Leaves out the one that gives the server the address of a foreign host. `tests/http/subscriptions` checks its answer.
const WITHOUT_FOREIGN_HOST: &str = "--testNamePattern=^(?!.*rejects unsafe webhook URLs)";
/// Tests that fail with buffered responses. The first, because the gateway tells the length. The others expect to have read
/// one `control` event, and also get the one that ends every connection.
const BUFFERED_GAPS: [&str; 7] = [
    "SSE Mode should have correct SSE headers (no Content-Length, proper Cache-Control)",
    "SSE Mode should prevent CRLF injection in payloads - embedded event boundaries become literal data",
    "SSE Mode should prevent CRLF injection - carriage return only attack vectors",
    "SSE Mode should handle JSON payloads with embedded newlines safely",
    "SSE Mode should generate unique, monotonically increasing offsets in SSE mode",
    "SSE Mode should auto-detect binary streams and return base64 encoded data in SSE mode",
    "SSE Mode should base64 encode data events only, control events remain JSON",
];
/// A short long-poll, so that the suite is fast.
const LONG_POLL_MS: &str = "2000";
/// Number of steps in the scripts, so that a missing step is noticed.
const CLIENT_STEPS: usize = 24;
const PYTHON_STEPS: usize = 13;

fn list<'a>(value: &'a Value, name: &str) -> impl Iterator<Item = &'a Value> {
    value
        .get(name)
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
}

fn text<'a>(value: &'a Value, name: &str) -> &'a str {
    value.get(name).and_then(Value::as_str).unwrap_or_default()
}

fn run_suite_on_server(bucket: Option<&str>) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = ServerOptions::on_folder(folder.path())
        .flag("--long-poll-ms", LONG_POLL_MS)
        .start();
    // Subscriptions exist below `/v1/stream` only.
    run_suite(
        &server.url,
        bucket,
        &[],
        if bucket.is_none() {
            SUBSCRIPTION_CASES - 1
        } else {
            0
        },
    );
}

async fn run_suite_on_function(responses: &str, known_gaps: &'static [&str]) {
    // A live read continues after its client has gone, so that the suite needs many invocations at once.
    let variables = [
        ("LEAT_RESPONSES", responses),
        ("LEAT_STORE", "memory:"),
        ("LEAT_LOG", "warn"),
        ("LEAT_LONG_POLL_MS", LONG_POLL_MS),
        ("AWS_LAMBDA_MAX_CONCURRENCY", "64"),
    ];
    let function = Function::with(&variables).await;
    let url = gateway_server::open(&function.runtime, Gateway::Url, TIMEOUT).await;
    // A function does not call the receivers of the suite, which are on loopback.
    tokio::task::spawn_blocking(move || run_suite(&url, None, known_gaps, 0))
        .await
        .expect(responses);
}

fn run_suite(url: &str, bucket: Option<&str>, known_gaps: &[&str], subscription_cases: usize) {
    let mut vitest = tools::node_script(FOLDER, VITEST);
    vitest.env("LEAT_URL", url);
    if let Some(bucket) = bucket {
        vitest.env("LEAT_BUCKET", bucket);
    }
    run_vitest(vitest, known_gaps, subscription_cases);
}

/// Runs the suite with a command that starts Vitest and gives it `LEAT_URL`.
fn run_vitest(mut vitest: Command, known_gaps: &[&str], subscription_cases: usize) -> Output {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let results = folder.path().join("results.json");
    vitest
        // The default timeout of 5 s is too short on a busy machine.
        .args([
            "run",
            "conformance.test.mjs",
            "--reporter=json",
            "--testTimeout=30000",
        ])
        .arg(format!("--outputFile.json={}", results.display()))
        .arg(WITHOUT_FOREIGN_HOST)
        .env("LEAT_SUBSCRIPTIONS", (subscription_cases > 0).to_string())
        .env("LEAT_LONG_POLL_MS", LONG_POLL_MS);
    let output = vitest.output().expect("node can be run");
    let bytes = std::fs::read(&results).unwrap_or_else(|_| {
        panic!("no results:\n{}", String::from_utf8_lossy(&output.stderr));
    });
    let results: Value = serde_json::from_slice(&bytes).expect("the reporter writes JSON");
    let cases: Vec<_> = list(&results, "testResults")
        .flat_map(|file| list(file, "assertionResults"))
        .collect();
    let names = |status: &str| -> Vec<&str> {
        cases
            .iter()
            .filter(|case| text(case, "status") == status)
            .map(|case| text(case, "fullName"))
            .collect()
    };
    assert_eq!(
        names("failed"),
        known_gaps,
        "{:?}",
        cases.iter().find(|case| text(case, "status") == "failed"
            && !known_gaps.contains(&text(case, "fullName")))
    );
    assert_eq!(
        names("passed").len(),
        CASES + subscription_cases - known_gaps.len()
    );
    assert_eq!(cases.len(), CASES + SUBSCRIPTION_CASES);
    output
}

#[test]
fn durable_streams_pass_the_public_suite_under_any_path() {
    run_suite_on_server(None);
}

#[test]
fn durable_streams_pass_the_public_suite_in_a_bucket() {
    run_suite_on_server(Some("suite"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn durable_streams_pass_the_public_suite_through_a_streaming_function() {
    run_suite_on_function("stream", &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn durable_streams_pass_the_public_suite_through_a_buffering_function() {
    run_suite_on_function("buffer", &BUFFERED_GAPS).await;
}

#[test]
fn durable_streams_pass_the_public_suite_through_a_web_function() {
    let vitest = crate::web_function::node_script_on_stand_in(FOLDER, VITEST);
    let output = run_vitest(vitest, &[], 0);
    // The stand-in also fails if an environment has exited, or a response has reached the time limit.
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
}

#[test]
fn durable_streams_clients_work() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server =
        ReplaceableServer::start(&ServerOptions::on_folder(folder.path()), Replacement::Never);
    server.run(tools::node_script(FOLDER, "clients.mjs"), CLIENT_STEPS);
}

#[test]
fn durable_streams_python_client_works() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let options = ServerOptions::on_folder(folder.path()).flag("--long-poll-ms", LONG_POLL_MS);
    let server = ReplaceableServer::start(&options, Replacement::Never);
    server.run(tools::python_script("durable_streams_client"), PYTHON_STEPS);
}
