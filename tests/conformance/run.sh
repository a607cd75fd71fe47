#!/usr/bin/env bash
# Runs Leat with the clients, test suites and emulators of other projects.
#
#   tests/conformance/run.sh                each kind of client, suite and deployment once
#   tests/conformance/run.sh repetitions    the same kinds again: with the Rust SDK of S2, further emulators, URLs and response modes
#   tests/conformance/run.sh packages       only looks for Chromium, PostgreSQL, PgBouncer and jq
#
# Needs node 26 with npm, Python 3.11 with `venv`, Chromium, PostgreSQL, PgBouncer and jq. If one of the last four is missing
# and apt-get is there, the script prints the command that installs it. It runs that command only with CI=true.
# Also needs `minio`, or micromamba to install it. The repetitions need Python 3.13.
# The tests install the rest below the target folder, with pinned versions.
set -euo pipefail
cd "$(dirname "$0")/../.."
. .ci/step.sh

# These tests start Node, Python and compilers. Two keep two processors busy, and the third stands in for one that waits.
export RUST_TEST_THREADS=3
# Tests of tests/conformance that repeat the kind of check of another one.
repeated=(
    the_rust_sdk_passes
    the_typescript_sdk_works_on_an_s3_compatible_server
    both_shops_outlast
    through_a_web_function
    public_suite_in_a_bucket
    public_suite_through_a_
    # The deployed template also runs functions and their deliveries, and the shops are examples, too.
    function::
    delivery::
    examples::
    rust_shop::
    unsafe_stores::
    # Yjs, LiveStore and the manual's samples on functions build on the clients that other tests check.
    programs::
)

# Installs a package of Debian. Without apt-get, or outside of CI, the test that needs it fails.
install_package() {
    local as_root=(env DEBIAN_FRONTEND=noninteractive)
    if ! command -v apt-get >/dev/null; then return; fi
    if [ "${CI:-}" != true ]; then
        echo "Some tests need $1. To install it, run: sudo apt-get install --no-install-recommends $1" >&2
        return
    fi
    if [ "$(id -u)" -ne 0 ]; then as_root=(sudo "${as_root[@]}"); fi
    local install=("${as_root[@]}" apt-get install -y --no-install-recommends "$1")
    # The package lists may be missing, or older than the packages.
    "${install[@]}" || { "${as_root[@]}" apt-get update && "${install[@]}"; }
}

# The names that tests/support/tools.rs looks for.
install_browser() {
    local name
    for name in "${LEAT_TEST_CHROMIUM:-chromium}" chromium-browser google-chrome; do
        if command -v "$name"; then return; fi
    done
    install_package chromium
}

install_packages() {
    install_browser
    command -v pg_virtualenv || install_package postgresql
    PATH=$PATH:/usr/sbin command -v pgbouncer || install_package pgbouncer
    command -v jq || install_package jq
}

build() {
    programs=$(cargo test --locked --no-run --message-format json-render-diagnostics \
        --test conformance --test cli --test lambda --test servers --test store |
        sed -n 's/.*"executable":"\([^"]*\)".*/\1/p')
}

# Runs a folder of tests/ with these filters, which must select a test.
suite() {
    local program
    program=$(grep "/$1-[0-9a-f]*$" <<<"$programs")
    if [ -z "$("$program" --list --format terse "${@:2}")" ]; then
        echo "no test matches: $*" >&2
        return 1
    fi
    step "$1${LEAT_TEST_S3:+ on $LEAT_TEST_S3}" "$program" "${@:2}"
}

checks() {
    suite conformance "${repeated[@]/#/--skip=}"
    suite cli repair_feed:: --ignored
    LEAT_TEST_S3=minio suite store s3::
    LEAT_TEST_S3=ministack suite cli setup::
}

repetitions() {
    suite conformance "${repeated[@]}"
    suite lambda node_clients --ignored
    LEAT_TEST_S3=localstack suite store s3::
    LEAT_TEST_S3=ministack suite store s3::
    LEAT_TEST_S3=ministack suite servers
    LEAT_TEST_S3=localstack suite servers
    LEAT_TEST_S3=ministack suite cli drill
    LEAT_TEST_S3=minio suite cli drill
    LEAT_TEST_S3=ministack suite lambda store_requests:: deadlines::
    # The skipped test needs ten appends a second from one writer, which depends on the disk below MinIO.
    LEAT_TEST_S3=minio suite servers forwarding:: --skip busy_servers_know_each_other
}

case ${1:-checks} in
checks | repetitions)
    install_packages
    build
    "${1:-checks}"
    ;;
packages) install_packages ;;
*)
    echo "there is no command '$1': choose repetitions, packages or none" >&2
    exit 2
    ;;
esac
