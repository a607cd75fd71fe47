# The benchmarks, which docs/design/benchmarks.md describes. The `justfile` imports these recipes, so they run in the root folder.

# Measure the figures of docs/reference/performance.md; needs Linux, Python, Node 26, wrk and PostgreSQL
[group('compare with peers')]
bench-manual *parts: _event-stores _electric _s2-lite
    cargo build --release --package leat-server
    cargo build --profile dist --package leat-server
    npm ci --prefix benches/applications/view_readers --ignore-scripts
    npm ci --prefix examples/shop --ignore-scripts
    "${CARGO_TARGET_DIR:-target}/event-stores/bin/pip" install --quiet ./integrations/python
    target=$(realpath "${CARGO_TARGET_DIR:-target}") && PATH="$target/event-stores/bin:$target/electric/bin:$PATH" benches/manual "$target/release/leat" "$target/dist/leat" "$target/s2-lite-dist/bin/server" {{parts}}

# Compare Leat with s2-lite, which the first run builds; needs Linux, Python and wrk
[group('compare with peers')]
bench-peer *args: _s2-lite
    cargo build --profile dist --package leat-server
    target="${CARGO_TARGET_DIR:-target}" && python3 -m benches.peer.compare --leat "$target/dist/leat" --s2-lite "$target/s2-lite-dist/bin/server" --results benches/results/s2-lite.jsonl {{args}}

# Compare the sessions of Leat and `s2 lite`, using `s2 bench`; needs `just cli-tour` once
[group('compare with peers')]
bench-sessions:
    cargo build --profile dist --package leat-server
    benches/peer/s2-lite.sh

# Compare Leat with Electric's Durable Streams server, on a folder; needs Linux, Python and wrk
[group('compare with peers')]
bench-electric *args: _electric
    cargo build --profile dist --package leat-server
    target="${CARGO_TARGET_DIR:-target}" && python3 -m benches.peer.electric --leat "$target/dist/leat" --electric "$target/electric/bin/durable-streams-server" --results benches/results/electric.jsonl {{args}}

# Compare conditions and reads by tag with UmaDB and PostgreSQL, on a folder; needs Linux, Python, wrk and PostgreSQL
[group('compare with peers')]
bench-event-stores *args: _event-stores
    cargo build --profile dist --package leat-server
    target="${CARGO_TARGET_DIR:-target}" && "$target/event-stores/bin/python" -m benches.peer.event_stores --leat "$target/dist/leat" --umadb "$target/event-stores/bin/umadb" --results benches/results/event-stores.jsonl {{args}}

# Measure commands on long and busy entities, on a simulated S3 and beside UmaDB and PostgreSQL; needs Linux, Python and PostgreSQL
[group('compare with peers')]
bench-commands *args: _event-stores
    cargo build --release --package leat-server
    target="${CARGO_TARGET_DIR:-target}" && PYTHONPATH=integrations/python "$target/event-stores/bin/python" -m benches.peer.commands --leat "$target/release/leat" --umadb "$target/event-stores/bin/umadb" --results benches/results/commands.jsonl {{args}}

# Measure queries, conditions and the index of events on a simulated S3; needs Linux, Python and 8 GiB of memory
[group('measure applications')]
bench-events *args:
    cargo build --release --package leat-server
    python3 -m benches.applications.queries --leat "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# Measure how fast the clients catch up and build views, on a simulated S3; needs Linux, Python, Node 26 and `pg_virtualenv`
[group('measure applications')]
bench-views *args:
    cargo build --release --package leat-server
    npm ci --prefix benches/applications/view_readers --ignore-scripts
    python3 -m venv "${CARGO_TARGET_DIR:-target}/views"
    "${CARGO_TARGET_DIR:-target}/views/bin/pip" install --quiet ./integrations/python 'psycopg[binary,pool]==3.3.11'
    target="${CARGO_TARGET_DIR:-target}" && tests/conformance/with-postgres "$target/views/bin/python" -m benches.applications.views "$target/release/leat" {{args}}

# Measure the delay and cost of a feed on a simulated S3; needs Linux and Python
[group('measure applications')]
bench-feed *args:
    cargo build --release --package leat-server
    python3 -m benches.applications.feed --leat "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# Measure the delay and cost of subscriptions, also with crashes; needs Linux and Python
[group('measure applications')]
bench-subscriptions *args:
    cargo build --release --package leat-server
    python3 -m benches.applications.subscriptions --leat "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# Measure a million waiting timers, on a server and on functions
[group('measure applications')]
bench-timers *args:
    cargo build --release --package leat-server
    python3 -m benches.applications.timers --leat "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# Measure the price of subscriptions on functions, with S3, Lambda and SQS simulated; needs Python
[group('measure applications')]
bench-functions *args:
    cargo build --release --package leat-server
    python3 -m benches.functions.subscriptions --leat "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# Count the round trips and bytes of the shop on cold functions; needs Linux, Python and a Node with `node:sqlite`
[group('measure applications')]
bench-shop *args:
    cargo build --release --package leat-server
    npm ci --prefix examples/shop --ignore-scripts
    python3 -m benches.applications.shop --leat "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# Compare an order of the shops in Rust and TypeScript on warm and cold functions; needs what bench-shop needs
[group('measure applications')]
bench-shop-rust *args:
    SHOP_CODE_VERSION=bench cargo build --release --package leat-server --package shop
    npm ci --prefix examples/shop --ignore-scripts
    target="${CARGO_TARGET_DIR:-target}" && python3 -m benches.applications.shop_rust --leat "$target/release/leat" --shop "$target/release/shop" {{args}}

# Measure the peak memory of the functions of both shops and of the backup; needs what bench-shop needs
[group('measure applications')]
bench-shop-memory *args:
    cargo build --release --package leat-server
    npm ci --prefix examples/shop --ignore-scripts
    python3 -m venv "${CARGO_TARGET_DIR:-target}/shop"
    "${CARGO_TARGET_DIR:-target}/shop/bin/pip" install --quiet ./integrations/python -r examples/shop-python/requirements-local.txt
    target="${CARGO_TARGET_DIR:-target}" && "$target/shop/bin/python" -m benches.applications.shop_memory --leat "$target/release/leat" {{args}}

# Measure appends, compared with raw PUTs; takes about a minute
[group('measure the server')]
bench *args:
    cargo bench --bench append -- {{args}}

# Count the instructions and allocations of small requests; needs Linux, Python and valgrind
[group('measure the server')]
bench-instructions *args:
    cargo rustc --release --package leat-server --bin leat -- -C strip=none
    python3 -m benches.server.instructions "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# Measure commands that reach a few processes at random, on a simulated S3; needs Linux and Python
[group('measure the server')]
bench-few-writers *args:
    cargo build --release --package leat-server
    python3 -m benches.server.few_writers --leat "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# Measure random appends to one stream on real processes behind a stand-in for Lambda; needs Linux and Python
[group('measure the server')]
bench-tail-latency *args:
    cargo build --release --package leat-server
    python3 -m benches.functions.tail_latency --leat "${CARGO_TARGET_DIR:-target}/release/leat" --results benches/results/tail-latency.jsonl {{args}}

# Measure such appends in simulated time, at more rates and with other models of S3; needs Linux and Python
[group('measure the server')]
bench-tail-latency-simulated *args:
    python3 -m benches.functions.simulated --results benches/results/tail-latency-simulated.jsonl {{args}}

# Measure verification, backup and restore on a simulated S3; needs Python
[group('measure the server')]
bench-backup *streams:
    cargo build --release --package leat-server
    python3 -m benches.server.backup target/release/leat {{streams}}

# Measure the peaks of memory and file descriptors of a sweep, with TLS.
[group('measure the server')]
bench-sweeps *flags:
    cargo build --release --package leat-server
    python3 -m benches.server.sweeps target/release/leat {{flags}}

# Measure imports on a simulated S3; needs Python
[group('measure the server')]
bench-import *args:
    cargo build --release --package leat-server
    python3 -m benches.server.imports "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# Measure the peak memory under bulk loads, compared with the limit; needs Linux and Python
[group('measure the server')]
bench-memory *args:
    cargo build --release --package leat-server
    python3 -m benches.server.memory "${CARGO_TARGET_DIR:-target}/release/leat" {{args}}

# Measure the memory of a thousand idle sessions
[group('measure the server')]
soak:
    cargo test --release --test http soak_ -- --ignored --nocapture

# Measure what attackers without a token can do; needs Python
[group('measure the server')]
measure-attacks:
    cargo build --release --package leat-server
    benches/attacks.py target/release/leat

# Measure the latency of streamed and buffered Lambda responses
[group('measure the server')]
measure-lambda:
    cargo test --release --test lambda measure_ -- --ignored --nocapture

# Measure sweeps, forks and compaction on an S3 server; needs Python
[group('measure the server')]
measure-store:
    LEAT_TEST_S3=ministack cargo test --release --test servers measure_ -- --ignored --nocapture --test-threads 1

# Measure the CPU time of encryption
[group('measure the server')]
measure-encryption:
    cargo test --release --lib measure_encryption -- --ignored --nocapture

# Measure a sweep of 100,000 streams and a longer retention of a large stream, in simulated time
[group('measure the server')]
measure-sweeps:
    cargo test --release --test engine measure_sweeps -- --ignored --nocapture --test-threads 1

# Measure the first year of an order, full load, and readers of a journal, in simulated time
[group('measure the server')]
measure-loads:
    cargo test --release --test engine measure_loads -- --ignored --nocapture

# The crate lacks the release profile of its repository, which has these settings.
_s2-lite:
    CARGO_PROFILE_RELEASE_LTO=fat CARGO_PROFILE_RELEASE_PANIC=abort cargo install --locked --root "${CARGO_TARGET_DIR:-target}/s2-lite-dist" --version 0.43.4 --bin server s2-lite

_electric:
    cargo install --locked --root "${CARGO_TARGET_DIR:-target}/electric" --version 0.1.5 durable-streams

_event-stores:
    python3 -m venv "${CARGO_TARGET_DIR:-target}/event-stores"
    "${CARGO_TARGET_DIR:-target}/event-stores/bin/pip" install --quiet umadb==0.7.8 httpx2==2.18.2 'eventsourcing[postgres]==9.5.6'
