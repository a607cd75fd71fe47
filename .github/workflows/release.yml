# Builds and publishes a release for each tag such as v0.1.4. Started by hand, it is a dry run: it builds and tries all
# files, keeps them as the artifact `release`, and publishes nothing.
# The steps are in .github/release and .github/publish, which also run without GitHub.
name: Release

on:
  push:
    tags: ['v*']
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # The job for Linux also builds the packages for AWS Lambda.
  build:
    strategy:
      fail-fast: false
      matrix:
        system: [ubuntu-24.04, macos-15]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: '3.13'
      - run: .github/release build
      - uses: actions/upload-artifact@v6
        with:
          name: build-${{ matrix.system }}
          path: target/release-files/
          if-no-files-found: error
          overwrite: true

  # Users build the package for Lambda on their Macs, too. The release does not contain this build, or wait for it.
  lambda-on-macos:
    if: github.event_name == 'workflow_dispatch'
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: '3.13'
      - run: rustup target add aarch64-unknown-linux-gnu
      - run: infra/package build arm64

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - uses: EmbarkStudios/cargo-deny-action@v2

  pack:
    needs: [build, dependencies]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: '3.13'
      - uses: actions/download-artifact@v7
        with:
          pattern: build-*
          path: target/release-files/
          merge-multiple: true
      - run: .github/release packages
      - run: .github/release server
      - run: pipx run twine==7.0.0 check --strict target/release-files/*.whl
      - run: .github/release describe
      - uses: actions/upload-artifact@v6
        with:
          name: release
          path: |
            target/release-files/
            target/release-notes.md
          overwrite: true

  try:
    needs: pack
    strategy:
      fail-fast: false
      matrix:
        system: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: '3.13'
      - uses: actions/setup-node@v6
        with:
          node-version: 24
      - uses: actions/download-artifact@v7
        with:
          name: release
          path: target/
      - run: .github/release try

  # No job from here on waits for another one, and each can be repeated.
  image:
    needs: try
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v7
        with:
          name: release
          path: target/
      - run: .github/release image ${{ github.event_name == 'push' && '--push' || '' }}
        env:
          GH_TOKEN: ${{ github.token }}

  github:
    needs: try
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v7
        with:
          name: release
          path: target/
      - run: .github/publish github
        env:
          GH_TOKEN: ${{ github.token }}

  crate:
    needs: try
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - if: github.event_name != 'push'
        run: cargo package --locked
      - if: github.event_name == 'push'
        run: .github/publish crate
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}

  npm:
    needs: try
    if: github.event_name == 'push'
    strategy:
      fail-fast: false
      matrix:
        package: [leat-server, leat-events, leat-emmett]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-node@v6
        with:
          node-version: 24
      - uses: actions/download-artifact@v7
        with:
          name: release
          path: target/
      - run: .github/publish npm ${{ matrix.package }}
        env:
          NPM_TOKEN: ${{ secrets.NPM_TOKEN }}

  pypi:
    needs: try
    if: github.event_name == 'push'
    strategy:
      fail-fast: false
      matrix:
        package: [leat-server, leat-events, leat-eventsourcing]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v7
        with:
          name: release
          path: target/
      - run: .github/publish pypi ${{ matrix.package }}
        env:
          PYPI_TOKEN: ${{ secrets.PYPI_TOKEN }}
