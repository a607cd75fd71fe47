#!/usr/bin/env bash
# Runs Leat with the clients, test suites and emulators of other projects.
#
#   tests/conformance/run.sh                every client, suite and emulator
#   tests/conformance/run.sh repetitions    long suites again, with further emulators, URLs and response modes
#   tests/conformance/run.sh browser        only installs Chromium
#
# Needs node 20 with npm, Python 3.13 with `venv`, Chromium and PostgreSQL. The last two are installed if apt-get is there.
# Also needs `minio`, or micromamba to install it.
# The tests install the rest below the target folder, with pinned versions. The first run takes some minutes more,
# because it builds the Rust SDK of S2 and its tests.
set -euo pipefail
cd "$(dirname "$0")/../.."
. .ci/step.sh

# These tests start Node, Python and compilers, which need a CPU each.
export RUST_TEST_THREADS=2
# Tests of tests/conformance that repeat the suite of another one.
repeated=(public_suite_in_a_bucket public_suite_through_a_buffering_function)

# Installs a package of Debian. Without apt-get, the test says what is missing.
install_package() {
    local as_root=(env DEBIAN_FRONTEND=noninteractive)
    if ! command -v apt-get >/dev/null; then return; fi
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

# Cargo runs only once, because it would wait for a linter that uses the target folder.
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
    suite lambda node_clients --ignored
    for emulator in localstack minio; do
        LEAT_TEST_S3=$emulator suite store s3::
    done
    LEAT_TEST_S3=ministack suite cli setup::
    LEAT_TEST_S3=localstack suite servers through_four_servers same_match_seq_num a_kill_during_a_commit a_commit_with_a_lost
    LEAT_TEST_S3=minio suite servers a_killed_owner appends_to_any_server
    LEAT_TEST_S3=minio suite cli drill
}

repetitions() {
    suite conformance "${repeated[@]}"
    LEAT_TEST_S3=ministack suite store s3::
    LEAT_TEST_S3=ministack suite servers
    LEAT_TEST_S3=localstack suite servers
    LEAT_TEST_S3=ministack suite cli drill
    LEAT_TEST_S3=ministack suite lambda store_requests:: deadlines::
    # The skipped test needs ten appends a second from one writer, which depends on the disk below MinIO.
    LEAT_TEST_S3=minio suite servers forwarding:: --skip busy_servers_know_each_other
}

case ${1:-} in
'')
    build
    install_browser
    command -v pg_virtualenv || install_package postgresql
    checks
    ;;
repetitions)
    build
    repetitions
    ;;
browser) install_browser ;;
*)
    echo "there is no command '$1': choose repetitions, browser or none" >&2
    exit 2
    ;;
esac
