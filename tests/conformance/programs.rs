//! Yjs and LiveStore, which build on Durable Streams and on S2, against a server and a function. The manual's samples
//! for the official clients also run on a function here, with the faults that their options prevent.

use std::{process::Command, time::Duration};

use crate::replaceable_server::{ReplaceableServer, Replacement};
use crate::support::lambda::function::{Environment, Function};
use crate::support::lambda::{gateway_events::Gateway, gateway_server};
use crate::support::{server::ServerOptions, tools};

const FOLDER: &str = "tests/conformance/programs";
const MANUAL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs");
/// Number of steps in each script, so that a missing step is noticed.
const STEPS: usize = 3;
const SAMPLE_STEPS: usize = 6;
const PYTHON_SAMPLE_STEPS: usize = 1;
/// Short, because a script waits until the function ends its responses.
const FUNCTION_TIMEOUT: Duration = Duration::from_secs(8);
/// Each live read occupies an environment until the timeout, even if its client has gone.
const ENVIRONMENTS: usize = 16;

fn start_server(folder: &tempfile::TempDir, replacement: Replacement) -> ReplaceableServer {
    ReplaceableServer::start(&ServerOptions::on_folder(folder.path()), replacement)
}

async fn run_on_function(mut script: Command, steps: usize) {
    let function = Function::with(&[]).await;
    let _others: Vec<_> = (1..ENVIRONMENTS)
        .map(|_| Environment::start(&function.runtime, &function.store(), &[]))
        .collect();
    let url = gateway_server::open(&function.runtime, Gateway::Url, FUNCTION_TIMEOUT).await;
    let run = || script.env("LEAT_URL", url).output();
    let output = tokio::task::block_in_place(run).expect("the script can be run");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        stdout.ends_with(&format!("{steps} steps passed\n")),
        "{stdout}\n{stderr}"
    );
}

#[test]
fn yjs_works_on_a_server() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    start_server(&folder, Replacement::Never).run(tools::node_script(FOLDER, "yjs.mjs"), STEPS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn yjs_works_on_a_function() {
    run_on_function(tools::node_script(FOLDER, "yjs.mjs"), STEPS).await;
}

#[test]
fn livestore_outlasts_the_shutdown_and_the_crash_of_a_server() {
    for replacement in [Replacement::ByShutdown, Replacement::ByKill] {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut script = tools::node_script(FOLDER, "livestore.mjs");
        script.arg("replace");
        start_server(&folder, replacement).run(script, STEPS);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn livestore_outlasts_the_timeout_of_a_function() {
    run_on_function(tools::node_script(FOLDER, "livestore.mjs"), STEPS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_samples_for_javascript_clients_work_on_a_function() {
    let mut script = tools::node_script(FOLDER, "samples.mjs");
    script.arg(MANUAL);
    run_on_function(script, SAMPLE_STEPS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sample_for_a_python_follower_works_on_a_function() {
    let mut script = tools::python_script_with("durable_streams_client", "durable_sample");
    script.env("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"));
    run_on_function(script, PYTHON_SAMPLE_STEPS).await;
}
