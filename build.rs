//! Gives `leat --version` the commit of the build, where it is known.

#![allow(
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "Cargo talks to a build script through its environment and its output"
)]

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=LEAT_COMMIT");
    let named = env::var("LEAT_COMMIT").ok().filter(|name| !name.is_empty());
    if let Some(commit) = named.or_else(commit_of_checkout) {
        let version = env!("CARGO_PKG_VERSION");
        println!("cargo::rustc-env=LEAT_VERSION={version} ({commit:.7})");
    }
}

fn commit_of_checkout() -> Option<String> {
    // A new commit compiles the crate again, which only an optimised build is worth.
    let is_optimised = env::var("PROFILE").ok()? == "release";
    // The sources may lie in the repository of another project.
    if !is_optimised || !Path::new(".git").exists() {
        return None;
    }
    // Git appends to this log whenever `HEAD` moves.
    let log = git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    if Path::new(&log).exists() {
        println!("cargo::rerun-if-changed={log}");
    }
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
