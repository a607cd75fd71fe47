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
  checks:
    uses: ./.github/workflows/checks.yml

  secrets:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v6
      - run: .github/publish secrets
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}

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

  site:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
      pages: read
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: '3.13'
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - id: pages
        uses: actions/configure-pages@v5
      - run: .github/registry_pages.py .
      - run: site/build "$URL"
        env:
          URL: ${{ steps.pages.outputs.base_url }}
      - uses: actions/upload-pages-artifact@v4
        with:
          path: target/site/html/
          retention-days: 30

  pack:
    needs: build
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
          node-version: 26
      - uses: actions/download-artifact@v7
        with:
          name: release
          path: target/
      - run: .github/release try
      - if: runner.os == 'Linux'
        run: .github/release try-image

  # The jobs from here on publish. None waits for another one of them, and each can be repeated.
  image:
    needs: [checks, secrets, site, try]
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
    needs: [checks, secrets, site, try]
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
    needs: [checks, secrets, site, try]
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - run: .github/publish crate
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}

  npm:
    needs: [checks, secrets, site, try]
    if: github.event_name == 'push'
    strategy:
      fail-fast: false
      matrix:
        package: [leat-server, leat-events, leat-emmett]
    environment: npm
    permissions:
      contents: read
      id-token: write
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: actions/download-artifact@v7
        with:
          name: release
          path: target/
      - run: .github/publish npm ${{ matrix.package }}

  pypi:
    needs: [checks, secrets, site, try]
    if: github.event_name == 'push'
    strategy:
      fail-fast: false
      matrix:
        package: [leat-server, leat-events, leat-eventsourcing]
    # PyPI lets a workflow create only one project from each environment.
    environment: pypi-${{ matrix.package }}
    permissions:
      contents: read
      id-token: write
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v7
        with:
          name: release
          path: target/
      - run: .github/publish pypi ${{ matrix.package }}

  pages:
    needs: [checks, secrets, site, try]
    if: github.event_name == 'push'
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    permissions:
      pages: write
      id-token: write
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - id: deployment
        uses: actions/deploy-pages@v4
