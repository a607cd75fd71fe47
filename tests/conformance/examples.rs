//! The applications in `examples`, while they and their servers are killed.
//!
//! The scripts start Leat themselves, because they kill it many times.

use std::process::Command;

use crate::support::tools;

/// The scripts, with the package that controls the browser.
const FOLDER: &str = "tests/conformance/examples";
/// Number of steps in the scripts, so that a missing step is noticed.
const ORDERS_STEPS: usize = 18;
const CHAT_STEPS: usize = 6;
const LIVE_STEPS: usize = 7;
const LISTS_STEPS: usize = 13;

/// A script that runs this example.
fn script(name: &str, example: &str) -> Command {
    let mut script = tools::node_script(FOLDER, name);
    script
        .env("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"))
        .env("LEAT_EXAMPLE", tools::node_packages(example));
    script
}

/// Runs the script, and checks that all its steps passed.
pub(crate) fn run(mut script: Command, steps: usize) {
    let output = script.output().expect("node can be run");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success(),
        "{stdout}\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
    assert_eq!(
        stdout.lines().last().unwrap_or_default(),
        format!("{steps} steps passed"),
        "{stdout}"
    );
}

#[test]
fn the_order_service_loses_no_event_when_processes_are_killed() {
    let mut script = script("orders.mjs", "examples/orders");
    script.envs(tools::chromium_variables());
    run(script, ORDERS_STEPS);
}

#[test]
fn the_chat_continues_its_answers_when_processes_are_killed() {
    let mut script = script("chat.mjs", "examples/chat");
    script.envs(tools::chromium_variables());
    run(script, CHAT_STEPS);
}

/// A script that bundles the client for TypeScript into a page.
fn script_with_client(name: &str) -> Command {
    let client = concat!(env!("CARGO_MANIFEST_DIR"), "/integrations/typescript");
    let mut script = script(name, "integrations/typescript");
    script
        .env("LEAT_CLIENT", client)
        .envs(tools::chromium_variables());
    script
}

#[test]
fn a_live_page_reads_only_new_events_and_outlasts_outages() {
    run(script_with_client("live.mjs"), LIVE_STEPS);
}

#[test]
fn a_list_in_react_keeps_twenty_watches_current() {
    run(script_with_client("lists.mjs"), LISTS_STEPS);
}
