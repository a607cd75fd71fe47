# `just` lists these commands.

_default:
    @just --list

# Start a server on ./leat-data
run *args:
    cargo run --release -- {{args}}

# Run the tests, which need nothing but the Rust toolchain
test *args:
    cargo test {{args}}

# Check a small change: the format, the architecture rules, and the unit, engine and HTTP tests with this text in their name
check filter:
    cargo fmt --all -- --check
    cargo test --test tidy
    cargo test --lib --test engine --test http -- {{filter}}

# Check the architecture rules
tidy:
    cargo test --test tidy

# Run a range of seeds of the simulation, or replay one seed with its trace; docs/design/simulation.md names the subsets
simulate seeds='0..2000' subset='everything':
    LEAT_SEEDS={{seeds}} cargo test --test engine -- --nocapture --exact simulation::seeds_pass_with::{{subset}}

# Report how many seeds the simulation needs to catch each deliberate break, or the named ones
breaks *names:
    LEAT_BREAKS='{{names}}' cargo test --test breaks -- --ignored --nocapture || exit 1

# Test Leat with the clients, test suites and emulators of other projects; needs Node, Python and Chromium
conformance:
    tests/conformance/run.sh

# Repeat such tests with the Rust SDK of S2, further emulators, URLs and response modes; needs Node and Python
repetitions:
    tests/conformance/run.sh repetitions

# Take the pictures of docs/console.md; needs Node and Chromium
console-pictures:
    cargo test --test conformance console_pictures -- --ignored

# Test Leat with the `s2` command line; the first run builds it, which takes some minutes
cli-tour:
    tests/conformance/cli-tour.sh

# Check the AWS templates and build the deployment package; needs Python
package:
    infra/package

# Deploy template.yaml to an emulator of AWS, and print its URL and token; needs Python
deploy-local *args:
    localstack/deploy.sh {{args}}

# Start MinIO and a server on it; needs minio, or micromamba to install it
minio:
    localstack/minio.sh

# Run the store tests and a server on SeaweedFS; needs Python and curl
seaweedfs:
    localstack/seaweedfs.sh test

# Measure the memory of a thousand idle sessions
soak:
    cargo test --release --test http soak_ -- --ignored --nocapture

# Measure what attackers without a token can do; needs Python
measure-attacks:
    cargo build --release
    benches/attacks.py target/release/leat

# Measure the latency of streamed and buffered Lambda responses
measure-lambda:
    cargo test --release --test lambda measure_ -- --ignored --nocapture

# Measure sweeps, forks and compaction on an S3 server; needs Python
measure-store:
    LEAT_TEST_S3=ministack cargo test --release --test servers measure_ -- --ignored --nocapture --test-threads 1

# Measure the CPU time of encryption
measure-encryption:
    cargo test --release --lib measure_encryption -- --ignored --nocapture

# Measure a sweep of 100,000 streams and a longer retention of a large stream, in simulated time
measure-sweeps:
    cargo test --release --test engine measure_sweeps -- --ignored --nocapture --test-threads 1

# Measure the first year of an order, full load, and readers of a journal, in simulated time
measure-loads:
    cargo test --release --test engine measure_loads -- --ignored --nocapture

# Build a faster binary for this machine, with profile-guided optimisation; needs Linux, Python and llvm-profdata
build-trained:
    benches/peer/build-trained

# Measure the figures of docs/performance.md; needs Linux, Python, Node 22.13, wrk and PostgreSQL
bench-manual *parts: _event-stores _electric
    CARGO_PROFILE_RELEASE_LTO=false CARGO_PROFILE_RELEASE_OPT_LEVEL=2 CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16 cargo install --locked --root "${CARGO_TARGET_DIR:-target}/s2-lite" --version 0.43.4 --bin server s2-lite
    cargo build --release
    npm ci --prefix benches/peer/views --ignore-scripts
    npm ci --prefix examples/shop --ignore-scripts
    "${CARGO_TARGET_DIR:-target}/event-stores/bin/pip" install --quiet ./integrations/python
    target=$(realpath "${CARGO_TARGET_DIR:-target}") && PATH="$target/event-stores/bin:$target/electric/bin:$PATH" benches/peer/manual "$target/release/leat" "$target/s2-lite/bin/server" {{parts}}

# Compare Leat with s2-lite, which the first run builds with the settings of the profile `dist`; needs Linux, Python and wrk
bench-peer *args:
    CARGO_PROFILE_RELEASE_LTO=fat CARGO_PROFILE_RELEASE_CODEGEN_UNITS=1 cargo install --locked --root "${CARGO_TARGET_DIR:-target}/s2-lite-dist" --version 0.43.4 --bin server s2-lite
    cargo build --profile dist
    target="${CARGO_TARGET_DIR:-target}" && benches/peer/compare.py --leat "$target/dist/leat" --s2-lite "$target/s2-lite-dist/bin/server" {{args}}

# Compare Leat with Electric's Durable Streams server, on a folder; needs Linux, Python and wrk
bench-electric *args: _electric
    cargo build --release
    target="${CARGO_TARGET_DIR:-target}" && benches/peer/electric.py --leat "$target/release/leat" --electric "$target/electric/bin/durable-streams-server" {{args}}

_electric:
    cargo install --locked --root "${CARGO_TARGET_DIR:-target}/electric" --version 0.1.5 durable-streams

# Measure queries, conditions and the index of events on a simulated S3; needs Linux, Python and 8 GiB of memory
bench-events *args:
    cargo build --release
    benches/peer/queries.py --leat "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# Measure commands that reach a few processes at random, on a simulated S3; needs Linux and Python
bench-few-writers *args:
    cargo build --release
    benches/peer/few_writers.py --leat "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# Compare conditions and reads by tag with UmaDB and PostgreSQL, on a folder; needs Linux, Python, wrk and PostgreSQL
bench-event-stores *args: _event-stores
    cargo build --release
    target="${CARGO_TARGET_DIR:-target}" && "$target/event-stores/bin/python" benches/peer/event_stores.py --leat "$target/release/leat" --umadb "$target/event-stores/bin/umadb" {{args}}

# Measure commands on long and busy entities, on a simulated S3 and beside UmaDB and PostgreSQL; needs Linux, Python and PostgreSQL
bench-commands *args: _event-stores
    cargo build --release
    target="${CARGO_TARGET_DIR:-target}" && PYTHONPATH=integrations/python "$target/event-stores/bin/python" benches/peer/commands.py --leat "$target/release/leat" --umadb "$target/event-stores/bin/umadb" {{args}}

# Measure how fast the clients catch up and build views, on a simulated S3; needs Linux, Python, Node 22.13 and `pg_virtualenv`
bench-views *args:
    cargo build --release
    npm ci --prefix benches/peer/views --ignore-scripts
    python3 -m venv "${CARGO_TARGET_DIR:-target}/views"
    "${CARGO_TARGET_DIR:-target}/views/bin/pip" install --quiet ./integrations/python 'psycopg[binary,pool]==3.3.11'
    target="${CARGO_TARGET_DIR:-target}" && tests/conformance/with-postgres "$target/views/bin/python" benches/peer/views.py "$target/release/leat" {{args}}

# Count the round trips and bytes of the shop on cold functions; needs Linux, Python and a Node with `node:sqlite`
bench-shop *args:
    cargo build --release
    npm ci --prefix examples/shop --ignore-scripts
    python3 benches/peer/shop.py --leat "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# Compare an order of the shops in Rust and TypeScript on warm and cold functions; needs what bench-shop needs
bench-shop-rust *args:
    SHOP_CODE_VERSION=bench cargo build --release --workspace
    npm ci --prefix examples/shop --ignore-scripts
    target="${CARGO_TARGET_DIR:-target}" && python3 benches/peer/shop_rust.py --leat "$target/release/leat" --shop "$target/release/shop" {{args}}

# Measure the peak memory of the functions of both shops and of the backup; needs what bench-shop needs
bench-shop-memory *args:
    cargo build --release
    npm ci --prefix examples/shop --ignore-scripts
    python3 -m venv "${CARGO_TARGET_DIR:-target}/shop"
    "${CARGO_TARGET_DIR:-target}/shop/bin/pip" install --quiet ./integrations/python -r examples/shop-python/requirements-local.txt
    target="${CARGO_TARGET_DIR:-target}" && "$target/shop/bin/python" benches/peer/shop_memory.py --leat "$target/release/leat" {{args}}

_event-stores:
    python3 -m venv "${CARGO_TARGET_DIR:-target}/event-stores"
    "${CARGO_TARGET_DIR:-target}/event-stores/bin/pip" install --quiet umadb==0.7.8 httpx2==2.18.2 'eventsourcing[postgres]==9.5.6'

# Measure the delay and cost of a feed on a simulated S3; needs Linux and Python
bench-feed *args:
    cargo build --release
    benches/peer/feed.py --leat "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# The same for subscriptions, also with crashes
bench-subscriptions *args:
    cargo build --release
    benches/peer/subscriptions.py --leat "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# Measure the price of subscriptions on functions, with S3, Lambda and SQS simulated; needs Python
bench-functions *args:
    cargo build --release
    benches/peer/functions.py --leat "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# Measure a million waiting timers, on a server and on functions
bench-timers *args:
    cargo build --release
    benches/peer/timers.py --leat "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# Compare the sessions of Leat and `s2 lite`, using `s2 bench`; needs `just cli-tour` once
bench-sessions:
    cargo build --profile dist
    benches/peer/s2-lite.sh

# Measure verification, backup and restore on a simulated S3; needs Python
bench-backup *streams:
    cargo build --release
    benches/peer/backup.py target/release/leat {{streams}}

# Measure imports on a simulated S3; needs Python
bench-import *args:
    cargo build --release
    benches/peer/imports.py "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# Measure the peak memory under bulk loads, compared with the limit; needs Linux and Python
bench-memory *args:
    cargo build --release
    benches/peer/memory.py "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# Check that a folder keeps its records in a power failure; needs Linux, root, Python, and mkfs for ext4, XFS and Btrfs
power-failure *args:
    cargo build --release
    benches/peer/power_failure.py "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# Measure appends, compared with raw PUTs; takes about a minute
bench *args:
    cargo bench --bench append -- {{args}}

# Format the Rust, Python, JavaScript and TypeScript files; needs Python and Node
format:
    cargo fmt --all
    .ci/lint --format

# Check the format, lints and documentation
lint:
    cargo fmt --all -- --check
    .ci/lint
    cargo clippy --workspace --all-targets -- -D warnings
    cargo clippy --test conformance -- -D warnings
    RUSTDOCFLAGS='-D warnings' cargo doc --no-deps

# Compare the public Rust items with those of each release, or list those of a new one with `freeze NAME`; needs Python
public-api *args='check':
    .ci/public_api.py {{args}}

# Check licences and advisories of dependencies; needs cargo-deny
deny:
    cargo deny check

# Build and open the documentation of the code, with the modules that src/lib.rs hides
doc:
    RUSTDOCFLAGS='--cfg clippy' cargo doc --no-deps --document-private-items --open

# Build the site into target/site/html; needs Python and Node
site *url:
    site/build {{url}}

# Run the checks that every change must pass
ci:
    .ci/run

# Run the repeats of those checks, or the named parts of them
nightly *parts:
    .ci/nightly {{parts}}
