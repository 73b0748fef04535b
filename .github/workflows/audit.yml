# Compares the locked versions with the published advisories. This is not part of .ci/run, because a new
# advisory must not fail an unrelated change.
name: Audit

on:
  schedule:
    - cron: "17 5 * * 1"
  push:
    branches: [main]
    paths: [constraints.txt, .github/workflows/audit.yml]
  pull_request:
    paths: [constraints.txt, .github/workflows/audit.yml]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  audit:
    strategy:
      fail-fast: false
      matrix:
        # pip-audit skips the lines of the lock that are for another version of Python.
        python: ["3.14", "3.15"]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: python -m pip install pip-audit==2.10.1
      - run: python -m pip_audit --strict --no-deps --disable-pip --requirement constraints.txt
