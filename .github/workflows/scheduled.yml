# Runs what takes too long for a pull request, or can fail without a change: each part of .ci/conformance, and .ci/advisories.
name: scheduled

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo install --locked --debug cargo-deny@0.20.2
      - run: bash .ci/advisories

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The script lists its parts, so a new one needs no change here.
      - id: list
        run: |
          parts=$(bash .ci/conformance --list | jq --raw-input . | jq --slurp --compact-output .)
          echo "parts=$parts" >>"$GITHUB_OUTPUT"
      - run: sudo env "PATH=$PATH" "HOME=$HOME" bash .ci/program
      - uses: actions/upload-artifact@v6
        with:
          name: program
          path: target/x86_64-unknown-linux-musl/release/quorate
          if-no-files-found: error

  conformance:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.build.outputs.parts) }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "25"
      - uses: actions/download-artifact@v7
        with:
          name: program
          path: target/program
      - name: Run the part
        env:
          PART: ${{ matrix.part }}
        # An artifact loses its permissions. The parts install packages.
        run: |
          chmod +x target/program/quorate
          sudo env "PATH=$PATH" "HOME=$HOME" QUORATE_PROGRAM=target/program/quorate bash .ci/conformance "$PART"
