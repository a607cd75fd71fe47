//! The command line: starting a server, `leat setup`, `leat sweep` and `leat inspect`.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::disallowed_methods,
    reason = "a test may fail loudly, and reads its own environment and clock"
)]

#[path = "../support/mod.rs"]
mod support;

mod backup;
mod bucket_settings;
mod completions;
mod credentials;
mod encodings;
mod events;
mod help;
mod migration;
mod owners;
mod places;
mod proxies;
mod repair;
mod repair_comparison;
mod repair_feed;
mod repair_manual;
mod repair_site;
mod retention;
mod serve;
mod settings;
mod setup;
mod shared_buckets;
mod signals_and_pipes;
mod store_access;
mod sweep_and_inspect;
mod templates;
mod texts;
mod throttling;
mod transfer;

use std::process::Output;

/// Runs the built binary to its end.
fn leat(args: &[&str], variables: &[(String, String)]) -> Output {
    let variables = variables.iter().map(|(name, value)| (name, value));
    support::server::leat()
        .args(args)
        .envs(variables)
        .output()
        .expect("the binary runs")
}

/// Owned names and values of environment variables.
fn variables<const N: usize>(variables: [(&str, &str); N]) -> [(String, String); N] {
    variables.map(|(name, value)| (name.to_owned(), value.to_owned()))
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}
