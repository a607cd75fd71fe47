//! The recipes of `docs/events/migrate.md` and `docs/operate/export.md`, with PostgreSQL and DuckDB.

use std::process::Command;

use crate::support::{server, tools};

/// Runs the tests in a Python script, through a program that gets its command line.
fn run_script(mut wrapper: Command, name: &str) {
    let script = tools::python_script(name);
    let output = wrapper
        .arg(script.get_program())
        .args(script.get_args())
        .env("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"))
        .output()
        .unwrap_or_else(|error| panic!("cannot run {}: {error}", wrapper.get_program().display()));
    assert!(
        output.status.success(),
        "{}\n{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

/// It needs `pg_virtualenv`, which is a part of Debian's package `postgresql`.
const WITH_POSTGRES: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/conformance/with-postgres"
);

#[test]
fn the_events_of_other_stores_are_imported_and_read_by_our_packages() {
    let packages = tools::node_packages("tests/conformance/migration");
    let mut cluster = server::without_settings(WITH_POSTGRES);
    cluster.env("NODE_PACKAGES", packages);
    run_script(cluster, "migration");
}

#[test]
fn an_export_of_events_becomes_parquet_with_one_statement() {
    run_script(server::without_settings("env"), "parquet");
}
