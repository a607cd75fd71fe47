//! The web console in Chromium.

use std::{process::Command, time::Duration};

use crate::replaceable_server::{ReplaceableServer, Replacement};
use crate::support::lambda::{function::Environment, gateway_events::Gateway};
use crate::support::lambda::{gateway_server, runtime_api::Runtime};
use crate::support::server::{Server, ServerOptions};
use crate::support::{s3::S3, tools};

const FOLDER: &str = "tests/conformance/console";
const ROOT_TOKEN: &str = "0123456789abcdef";
/// Number of steps in the script, so that a missing step is noticed.
const STEPS: usize = 29;
/// A live read occupies an environment until the function's timeout, even after its page is left.
const ENVIRONMENTS: usize = 8;
const FUNCTION_TIMEOUT: Duration = Duration::from_secs(10);

/// A script that gets a server with a root token besides the open one.
fn script(name: &str) -> (Command, Server) {
    let token = ("LEAT_ROOT_TOKEN".to_owned(), ROOT_TOKEN.to_owned());
    let closed = ServerOptions::on("memory:").variables(&[token]).start();
    let mut script = tools::node_script(FOLDER, name);
    script.envs(tools::chromium_variables());
    script
        .env("LEAT_CLOSED_URL", &closed.url)
        .env("LEAT_CLOSED_TOKEN", ROOT_TOKEN);
    (script, closed)
}

#[test]
fn the_console_shows_and_changes_everything() {
    let (mut script, _closed) = script("console.mjs");
    // The console writes programs, which the script runs.
    script.env(
        "LEAT_PYTHON",
        tools::python_script("s2_sessions").get_program(),
    );
    script.env(
        "LEAT_PYTHON_DS",
        tools::python_script("durable_streams_client").get_program(),
    );
    let folder = tempfile::tempdir().expect("a temporary folder");
    script.env("LEAT_FOLDER", folder.path());
    let options = ServerOptions::on_folder(folder.path());
    ReplaceableServer::start(&options, Replacement::ByShutdown).run(script, STEPS);
}

#[test]
fn the_console_searches_and_downloads_records() {
    let (mut script, _closed) = script("records.mjs");
    let folder = tempfile::tempdir().expect("a temporary folder");
    script
        .env("LEAT_FOLDER", folder.path())
        .env("LEAT_PROGRAM", env!("CARGO_BIN_EXE_leat"));
    ReplaceableServer::start(&ServerOptions::on_folder(folder.path()), Replacement::Never)
        .run(script, 13);
}

#[test]
fn the_console_queries_and_appends_events() {
    let (mut script, _closed) = script("queries.mjs");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let packages = tools::node_packages("integrations/typescript");
    let integrations = concat!(env!("CARGO_MANIFEST_DIR"), "/integrations");
    let python = tools::python_script("s2_sessions");
    script
        .env("LEAT_FOLDER", folder.path())
        .env("LEAT_INTEGRATIONS", integrations)
        .env("LEAT_TSC", packages.join("node_modules/.bin/tsc"))
        .env("LEAT_PYTHON", python.get_program());
    ReplaceableServer::start(&ServerOptions::on("memory:"), Replacement::Never).run(script, 20);
}

#[test]
fn the_console_shows_feeds() {
    let (mut script, _closed) = script("feed.mjs");
    let folder = tempfile::tempdir().expect("a temporary folder");
    script.env("LEAT_FOLDER", folder.path());
    let options = ServerOptions::on_folder(folder.path()).flag("--journal", "off");
    ReplaceableServer::start(&options, Replacement::Never).run(script, 10);
}

#[test]
fn the_console_shows_and_moves_subscriptions() {
    let (script, _closed) = script("subscriptions.mjs");
    ReplaceableServer::start(&ServerOptions::on("memory:"), Replacement::Never).run(script, 15);
}

#[test]
fn the_console_names_what_a_change_loses() {
    let (script, _closed) = script("losses.mjs");
    ReplaceableServer::start(&ServerOptions::on("memory:"), Replacement::Never).run(script, 14);
}

#[test]
fn the_console_cuts_and_doubles_nothing() {
    let (script, _closed) = script("complete.mjs");
    ReplaceableServer::start(&ServerOptions::on("memory:"), Replacement::Never).run(script, 16);
}

#[test]
fn the_console_shows_nothing_outdated_as_live() {
    let (script, _closed) = script("outdated.mjs");
    ReplaceableServer::start(&ServerOptions::on("memory:"), Replacement::Never).run(script, 11);
}

#[test]
fn the_console_names_the_effect_of_each_change() {
    let (mut script, _closed) = script("effects.mjs");
    let python = tools::python_script("s2_sessions");
    script.env("LEAT_PYTHON", python.get_program());
    ReplaceableServer::start(&ServerOptions::on("memory:"), Replacement::Never).run(script, 15);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_console_of_a_function_on_s3_drops_what_is_gone() {
    let s3 = S3::shared().await;
    let owned = s3.variables();
    let variables: Vec<_> = owned
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .chain([("LEAT_RESPONSES", "stream")])
        .collect();
    let runtime = Runtime::start().await;
    let _environments: Vec<_> = (0..ENVIRONMENTS)
        .map(|_| Environment::start(&runtime, &s3.store("console"), &variables))
        .collect();
    let url = gateway_server::open(&runtime, Gateway::Url, FUNCTION_TIMEOUT).await;
    tokio::task::block_in_place(|| {
        let mut script = tools::node_script(FOLDER, "gone.mjs");
        script
            .envs(tools::chromium_variables())
            .env("LEAT_URL", &url);
        crate::examples::run(script, 7);
    });
}

#[test]
fn the_console_says_that_a_server_is_read_only() {
    let (mut script, _closed) = script("read-only.mjs");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let options = ServerOptions::on_folder(folder.path()).flag("--sweep-interval-ms", "0");
    let writer = ReplaceableServer::start(&options, Replacement::Never);
    let reader = options.read_only().start();
    script.env("LEAT_READ_ONLY_URL", &reader.url);
    writer.run(script, 3);
}

#[test]
#[ignore = "writes the pictures of docs/operate/console.md"]
fn console_pictures() {
    let (mut script, _closed) = script("pictures.mjs");
    script.env(
        "LEAT_PICTURES",
        concat!(env!("CARGO_MANIFEST_DIR"), "/docs/images"),
    );
    ReplaceableServer::start(&ServerOptions::on("memory:"), Replacement::Never).run(script, 1);
}
