# Builds a release for each tag such as v0.1.4. The steps are in .github/release, which also runs without GitHub.
name: Release

on:
  push:
    tags: ['v*']

permissions:
  contents: write
  packages: write

env:
  GH_TOKEN: ${{ github.token }}
  CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}

jobs:
  build:
    strategy:
      matrix:
        system: [ubuntu-24.04, macos-15]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: '3.13'
      - run: .github/release build
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.system }}
          path: target/release-files/

  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: '3.13'
      - run: .github/release packages
      - uses: actions/upload-artifact@v6
        with:
          name: packages
          path: target/release-files/

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v6
      - uses: EmbarkStudios/cargo-deny-action@v2

  publish:
    needs: [build, packages, dependencies]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v7
        with:
          path: target/release-files/
          merge-multiple: true
      - run: .github/release describe
      - run: .github/release image --push
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file target/release-notes.md target/release-files/*
      # Without the secret, there is no crate of this version.
      - if: env.CARGO_REGISTRY_TOKEN != ''
        run: cargo publish --locked

  # A registry takes a version only once, so each package has a job that can be repeated alone.
  # Without the secret of its registry, a package is only a file of the release.
  npm:
    needs: publish
    strategy:
      fail-fast: false
      matrix:
        package: [leat-events, leat-emmett]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions: {}
    env:
      NPM_TOKEN: ${{ secrets.NPM_TOKEN }}
    steps:
      - uses: actions/setup-node@v6
        with:
          node-version: 24
      - uses: actions/download-artifact@v7
        with:
          name: packages
      - if: env.NPM_TOKEN != ''
        run: |
          registry=$(npm config get registry)
          npm config set "${registry#*:}:_authToken" "$NPM_TOKEN"
          npm publish ./${{ matrix.package }}-*.tgz

  pypi:
    needs: publish
    strategy:
      fail-fast: false
      matrix:
        package: [leat_events, leat_eventsourcing]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions: {}
    env:
      TWINE_USERNAME: __token__
      TWINE_PASSWORD: ${{ secrets.PYPI_TOKEN }}
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: packages
      - if: env.TWINE_PASSWORD != ''
        run: pipx run twine==7.0.0 upload --non-interactive ./${{ matrix.package }}-*.whl
