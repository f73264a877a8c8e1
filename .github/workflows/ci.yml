name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        # Every step of `.ci/run`. Jobs with the same build share a cache, which one of them saves.
        include:
          - { steps: format clippy rustdoc, cache: check, saves: true }
          - { steps: lint packages manual clients, cache: sources, saves: true }
          - { steps: demo tests, cache: test, saves: true }
          - { steps: long, cache: test }
          - { steps: java browser, cache: test }
          - { steps: postgres root, cache: test }
          - { steps: tools, cache: test }
    name: ${{ matrix.steps }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      # The script installs Debian's packages as root, and the tests create namespaces and mounts.
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: rustup component add clippy rustfmt
      - uses: Swatinem/rust-cache@v2
        with:
          shared-key: ${{ matrix.cache }}
          save-if: ${{ matrix.saves == true && github.ref == 'refs/heads/main' }}
      - run: .ci/run ${{ matrix.steps }}
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() && matrix.cache == 'test' }}
        with:
          name: times of ${{ matrix.steps }}
          path: target/test-times.tsv
      - name: Keep the installed tools out of the cache, which would store them incompletely
        run: rm -rf target/tools target/lint
