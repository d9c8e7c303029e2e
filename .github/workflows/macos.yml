# Builds and tests on macOS, for each pull request and each push to main. `.ci/conformance macos` checks what Linux can.
name: macos

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

defaults:
  run:
    shell: bash

concurrency:
  group: macos-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  macos:
    runs-on: macos-15
    timeout-minutes: 90
    env:
      CARGO_INCREMENTAL: "0"
      QUORATE_PROGRAM: ${{ github.workspace }}/target/debug/quorate
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: cargo build --locked
      - name: The README's first commands and `-- CMD`, with the system's own tools
        working-directory: ${{ runner.temp }}
        run: /bin/bash "$GITHUB_WORKSPACE/tests/conformance/macos/first-run" "$QUORATE_PROGRAM" 7400
      - name: Install the GNU tools that the scripts in .ci need
        if: ${{ !cancelled() }}
        run: |
          brew install bash coreutils
          echo "$(brew --prefix coreutils)/libexec/gnubin" >>"$GITHUB_PATH"
      - name: The Python client
        if: ${{ !cancelled() }}
        run: bash .ci/python
      - name: The Go client
        if: ${{ !cancelled() }}
        run: bash .ci/go
      # The other suites read /proc, or use Linux's tools.
      - name: The tests of the crates, of Raft and of the storage
        if: ${{ !cancelled() }}
        run: |
          ulimit -n 10240
          cargo test --locked --no-fail-fast --lib --test raft --test storage -- --include-ignored
          cargo test --locked --no-fail-fast --test simulation
