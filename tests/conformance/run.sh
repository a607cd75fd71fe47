#!/usr/bin/env bash
# Runs Leat with the clients, test suites and emulators of other projects.
#
# Needs node 20 with npm, Python 3.13 with `venv`, and Chromium, which is installed if it is missing and apt-get is there.
# Also needs `minio`, or micromamba to install it.
# The tests install the rest below the target folder, with pinned versions. The first run takes some minutes more,
# because it builds the Rust SDK of S2 and its tests.
set -euo pipefail
cd "$(dirname "$0")/../.."

# The names that tests/support/tools.rs looks for.
install_browser() {
    local name as_root=(env DEBIAN_FRONTEND=noninteractive)
    for name in "${LEAT_TEST_CHROMIUM:-chromium}" chromium-browser google-chrome; do
        if command -v "$name"; then return; fi
    done
    # Without apt-get, the test says what is missing.
    if ! command -v apt-get >/dev/null; then return; fi
    if [ "$(id -u)" -ne 0 ]; then as_root=(sudo "${as_root[@]}"); fi
    local install=("${as_root[@]}" apt-get install -y --no-install-recommends chromium)
    # The package lists may be missing, or older than the packages.
    "${install[@]}" || { "${as_root[@]}" apt-get update && "${install[@]}"; }
}

install_browser
# These tests start Node, Python and compilers, which need a CPU each.
export RUST_TEST_THREADS=2
cargo test --test conformance
cargo test --test lambda node_clients -- --ignored
# The tests of `cargo test` that use S3, over real emulators.
for emulator in ministack localstack; do
    LEAT_TEST_S3=$emulator cargo test --test store s3::
    LEAT_TEST_S3=$emulator cargo test --test servers
done
LEAT_TEST_S3=ministack cargo test --test cli --test lambda -- setup:: store
# The skipped test needs ten appends a second from one writer, which depends on the disk below MinIO.
LEAT_TEST_S3=minio cargo test --test store --test servers --test cli -- s3:: forwarding:: drill --skip busy_servers_know_each_other
