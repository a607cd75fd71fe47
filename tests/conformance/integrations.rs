//! The packages in `integrations`, as their users install them.

use crate::support::server;

/// Runs `integrations/test` for one package, with these variables.
pub(crate) fn test(name: &str, variables: &[(&str, &str)]) {
    let mut script = server::without_settings("integrations/test");
    let output = script
        .arg(name)
        .envs(variables.iter().copied())
        .output()
        .expect("bash can be run");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success(),
        "{stdout}\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
fn emmett_works_with_a_server() {
    test("emmett", &[("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"))]);
}

#[test]
fn eventsourcing_works_with_a_server() {
    test(
        "eventsourcing",
        &[("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"))],
    );
}

#[test]
fn the_python_client_works_with_a_server() {
    test("python", &[("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"))]);
}

#[test]
fn the_python_handlers_and_shop_work_in_frameworks() {
    test("python-web", &[("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"))]);
}

#[test]
fn views_in_python_work_in_sqlite_and_postgres() {
    test(
        "python-views",
        &[("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"))],
    );
}

#[test]
fn the_typescript_client_works_with_a_server() {
    test("typescript", &[("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"))]);
}

#[test]
fn the_typescript_client_works_in_frameworks_and_workerd() {
    test("frameworks", &[("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"))]);
}

#[test]
fn views_in_typescript_work_in_sqlite_and_postgresql() {
    test("views", &[("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"))]);
}

#[test]
fn the_shop_works_with_a_server() {
    test("shop", &[("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"))]);
}

#[test]
fn the_server_works_as_a_package_for_npm_and_pypi() {
    test("server", &[("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"))]);
}

#[test]
fn the_samples_of_the_manual_print_what_they_say() {
    test("samples", &[("LEAT_BINARY", env!("CARGO_BIN_EXE_leat"))]);
}
