//! `examples/shop-rust` as a program: beside the shop in TypeScript, and deployed to MiniStack.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::support::{server, tools};

/// Number of steps in the scripts, so that a missing step is noticed.
const COMPETITION_STEPS: usize = 5;
const DEPLOYMENT_STEPS: usize = 7;

/// Runs a command that must succeed, and returns what it has printed.
fn output_of(command: &mut Command) -> String {
    let output = command
        .stderr(Stdio::inherit())
        .output()
        .expect("the program starts");
    assert!(output.status.success(), "{command:?} has failed");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Builds the shop, and returns the path of its executable.
fn build_shop() -> PathBuf {
    let mut cargo = Command::new("cargo");
    // Cargo sets these for a test. A build script that watches them would run again.
    let prefixes = ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"];
    for (name, _) in std::env::vars() {
        if prefixes.iter().any(|prefix| name.starts_with(prefix)) {
            cargo.env_remove(name);
        }
    }
    // With `--examples`, all dependencies have the features with which the tests have built them already.
    output_of(cargo.args([
        "build",
        "--locked",
        "--workspace",
        "--bin=shop",
        "--examples",
    ]));
    Path::new(env!("CARGO_TARGET_TMPDIR"))
        .with_file_name("debug")
        .join("shop")
}

#[test]
fn it_competes_with_the_shop_in_typescript_for_the_last_seats() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let packages = tools::node_packages("examples/shop").join("node_modules");
    output_of(
        Command::new(packages.join(".bin/esbuild"))
            .arg("tests/conformance/shop/competition.ts")
            .args(["--bundle", "--platform=node", "--format=esm"])
            // So the views are not loaded, which need a later release of Node.
            .args(["--splitting", "--out-extension:.js=.mjs"])
            .args([
                "--tsconfig=examples/shop/tsconfig.json",
                "--log-level=warning",
            ])
            .arg(format!("--outdir={}", folder.path().display()))
            .env("NODE_PATH", &packages),
    );
    let mut script = server::without_settings("node");
    script
        .arg("competition.mjs")
        .arg(build_shop())
        .current_dir(folder.path())
        .env("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"));
    crate::examples::run(script, COMPETITION_STEPS);
}

#[test]
fn it_is_deployed_and_sells_a_ticket() {
    let sam = output_of(Command::new("infra/package").arg("sam"));
    let mut script = Command::new(tools::ministack().join("bin/python"));
    script
        .args(["-B", "tests/conformance/python/shop_rust.py"])
        .arg(build_shop())
        .env("PYTHONPATH", "localstack")
        .env("LEAT_SAM", sam)
        .env("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"));
    crate::examples::run(script, DEPLOYMENT_STEPS);
}
