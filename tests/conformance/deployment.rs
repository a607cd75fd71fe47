//! `template.yaml` in MiniStack, where each function runs under its own role. `python/deployment.py` has the steps.

use std::path::Path;
use std::process::Command;

use crate::support::tools;

/// Number of steps in the script, so that a missing step is noticed.
const STEPS: usize = 21;

#[test]
fn the_template_works_under_its_own_permissions() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let shop = tools::node_packages("examples/shop");
    let mut script = Command::new(tools::ministack().join("bin").join("python"));
    script
        .arg("-B")
        .arg(root.join("tests/conformance/python/deployment.py"))
        .env("PYTHONPATH", root.join("localstack"))
        .env("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"))
        .env("LEAT_EXAMPLE", tools::node_packages("examples/orders"))
        .env("LEAT_SHOP_PACKAGES", shop.join("node_modules"));
    crate::examples::run(script, STEPS);
}
