//! The page of `examples/browser` in Chromium, while its server shuts down or is killed.

use crate::replaceable_server::{ReplaceableServer, Replacement};
use crate::support::{server::ServerOptions, tools};

/// Number of steps in the script, so that a missing step is noticed.
const STEPS: usize = 20;

#[test]
fn the_browser_example_follows_its_stream_when_servers_are_replaced() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut script = tools::node_script("tests/conformance/browser", "page.mjs");
    script
        .env("LEAT_PAGE", tools::node_packages("examples/browser"))
        .envs(tools::chromium_variables());
    let options = ServerOptions::on_folder(folder.path());
    ReplaceableServer::start(&options, Replacement::ByShutdown).run(script, STEPS);
}
