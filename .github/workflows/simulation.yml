name: Simulation

on:
  schedule:
    - cron: '17 2 * * *'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  simulate:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        scenario: [every_seed, a_seed, damage, events, erasure, subscriptions]
    steps:
      - uses: actions/checkout@v6
      - uses: Swatinem/rust-cache@v2
      - name: Run 30,000 new seeds
        run: |
          first=$((GITHUB_RUN_NUMBER * 30000))
          LEAT_SEEDS="$first..$((first + 30000))" cargo test --locked --test engine simulation::${{ matrix.scenario }} -- --nocapture
      - run: PROPTEST_CASES=2000 cargo test --locked --test engine fork_trees
        if: matrix.scenario == 'a_seed'

  breaks:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
      - run: sudo apt-get update && sudo apt-get install --yes just
      - uses: Swatinem/rust-cache@v2
      - run: just breaks

  power-failure:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
      - run: sudo apt-get update && sudo apt-get install --yes just e2fsprogs xfsprogs btrfs-progs
      # Root mounts the disk images, and needs the toolchain of the runner.
      - run: sudo env PATH="$PATH" CARGO_HOME="$HOME/.cargo" RUSTUP_HOME="$HOME/.rustup" just power-failure
