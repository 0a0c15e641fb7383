name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      commands:
        description: The commands to run on Debian, as a JSON list
        type: string
        required: true

permissions:
  contents: read

jobs:
  quick:
    name: Checks and quick tests (Python ${{ matrix.python }})
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.13"]
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
          cache: pip
          cache-dependency-path: constraints.txt
      - run: make check test
        env:
          PYTHON: python${{ matrix.python }}

  docs:
    name: Documentation
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: make docs

  debian:
    name: ${{ matrix.command }} (Debian)
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        command: ${{ fromJSON(inputs.commands || '[".ci/run"]') }}
    # These tests need Debian's packages and root. They create network namespaces and overlay mounts, which need
    # privileges and a /tmp outside the container's own overlay.
    container:
      image: debian:bookworm
      options: --privileged --init
      volumes:
        - /tmp
    steps:
      - run: apt-get update && apt-get install --yes --no-install-recommends ca-certificates gcc git libc6-dev make python3-dev python3-venv
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          fetch-depth: 0  # the upgrade test takes the last release from the history
      # For Helm, the Kubernetes API server, actionlint and Go.
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      # The checkout belongs to the runner's user, and the container runs as root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: ${{ matrix.command }}
        env:
          ARGS: --strict-skips
