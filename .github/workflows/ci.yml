name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # .ci/run tests the SQL backends if it finds servers at these addresses.
    services:
      postgres:
        image: postgres:15
        env:
          POSTGRES_DB: test
          POSTGRES_HOST_AUTH_METHOD: trust
        ports: ["5432:5432"]
        options: --health-cmd "pg_isready -h 127.0.0.1" --health-interval 2s --health-retries 30
      mariadb:
        image: mariadb:10.11
        env:
          MARIADB_DATABASE: test
          MARIADB_ALLOW_EMPTY_ROOT_PASSWORD: "1"
        ports: ["3306:3306"]
        options: --health-cmd "healthcheck.sh --connect --innodb_initialized" --health-interval 2s --health-retries 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0  # the rolling upgrade installs the previous release
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: sudo apt-get update && sudo apt-get install --yes --no-install-recommends etcd-client pgbouncer prometheus strace
      - run: bash .ci/run
        env:
          MOSAIK_BASE: ${{ github.event.pull_request.base.sha || github.event.before }}

  # The example's README, with a PostgreSQL container that is killed and restarted.
  containers:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    env:
      MOSAIK_TEST_SERVERS: container  # fail rather than use a local process
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: pip install --constraint constraints.txt '.[testing,containers]' ./examples/mosaik-storage-pg
      - run: pytest -ra
        working-directory: examples/mosaik-storage-pg

  # See docs/reference/platforms.md, and "What depends on the interpreter" in design/architecture.md.
  platforms:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { os: macos-15, python: "3.14", tests: tests/windows/portable.txt }
          - { os: windows-2025, python: "3.14", tests: tests/windows/portable.txt }
          - { os: ubuntu-24.04, python: "3.15", tests: tests/interpreter.txt }
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - if: runner.os == 'macOS'
        name: Add the loopback addresses for partitions
        run: for n in 1 2 3 4 5; do sudo ifconfig lo0 alias "127.0.1.$n"; done
      - run: python -m pip install --constraint constraints.txt pip
      - run: python -m pip install --constraint constraints.txt --editable '.[all]' --group portable
      - run: python -m tests.run fast @${{ matrix.tests }}
      - if: runner.os == 'macOS'
        run: make test check-systems
