//! The launcher of `infra/web-function.yaml` and the built binary on `web/platform.mjs`, a stand-in for Lambda Web Functions.

use std::process::Command;

use crate::examples::run;
use crate::replaceable_server::ROOT_TOKEN;
use crate::support::{server, tools};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/conformance/web");
/// Number of steps in the scripts, so that a missing step is noticed.
const LIFECYCLE_STEPS: usize = 8;
const SDK_STEPS: usize = 37;
const SHOP_STEPS: usize = 4;

/// A command that runs a script of [`FOLDER`]. These scripts need no packages.
fn stand_in(script: &str) -> Command {
    let mut node = Command::new("node");
    node.arg(format!("{FOLDER}/{script}"))
        .env("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"));
    node
}

/// A command that runs a script beside the packages of its folder, with a new Web Function at `LEAT_URL`.
pub(crate) fn node_script_on_stand_in(folder: &str, script: &str) -> Command {
    let mut node = stand_in("run.mjs");
    node.current_dir(tools::node_packages(folder))
        .args(["node", script])
        .env_remove("S2_ACCESS_TOKEN");
    node
}

#[test]
fn environments_start_share_a_store_and_end_without_losing_an_append() {
    run(stand_in("lifecycle.mjs"), LIFECYCLE_STEPS);
}

#[test]
fn the_typescript_sdk_works_through_a_web_function() {
    let mut script = node_script_on_stand_in(crate::TYPESCRIPT, "session.mjs");
    script
        .args(["fetch", "function"])
        .env("S2_ACCESS_TOKEN", ROOT_TOKEN);
    run(script, SDK_STEPS);
}

#[test]
fn the_shop_sells_each_seat_once_through_a_web_function() {
    let mut script = server::without_settings("integrations/test");
    script
        .arg("web-shop")
        .env("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"))
        .env("LEAT_MINISTACK", tools::ministack());
    run(script, SHOP_STEPS);
}
