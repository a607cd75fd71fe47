//! `template.yaml` in MiniStack, where each function runs under its own role. `python/deployment.py` has the steps.

use std::path::Path;
use std::process::Command;

use crate::support::{server, tools};

/// Number of steps in the script, so that a missing step is noticed.
const STEPS: usize = 21;
/// Number of steps in `python/shop.py`, without and with `LEAT_TEST_REPEATS`.
const SHOP_STEPS: usize = 7;
const SHOP_STEPS_WITH_REPEATS: usize = 10;

#[test]
fn the_template_works_under_its_own_permissions() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut script = Command::new(tools::ministack().join("bin").join("python"));
    script
        .arg("-B")
        .arg(root.join("tests/conformance/python/deployment.py"))
        .env("PYTHONPATH", root.join("localstack"))
        .env("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"))
        .env("LEAT_EXAMPLE", tools::node_packages("examples/orders"));
    crate::examples::run(script, STEPS);
}

/// A script that copies this example, runs it, and deploys it.
fn shop_script(example: &str) -> Command {
    let mut script = server::without_settings("integrations/test");
    script
        .arg("deployed-shop")
        .env("LEAT_SHOP", example)
        .env("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"))
        .env("LEAT_MINISTACK", tools::ministack())
        .envs(tools::chromium_variables())
        .env(
            "LEAT_BROWSER_TESTS",
            tools::node_packages("tests/conformance/browser"),
        );
    script
}

#[test]
fn a_copy_of_the_shop_is_deployed_and_sells_a_ticket() {
    crate::examples::run(shop_script("shop"), SHOP_STEPS);
}

#[test]
fn both_shops_outlast_a_rollback_and_their_stacks() {
    for example in ["shop-python", "shop"] {
        let mut script = shop_script(example);
        script.env("LEAT_TEST_REPEATS", "1");
        crate::examples::run(script, SHOP_STEPS_WITH_REPEATS);
    }
}
