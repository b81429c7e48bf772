# Runs the jobs of `make test` and `make test-system` in parallel, for pull requests, for main, and before a release.
name: test
on:
  pull_request:
  push:
    branches: [main]
  workflow_call:
permissions: {contents: read}

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        target: [lint, core-units, core-parts, core-lab, system-code, system-lab, system-kernel, system-cluster]
    runs-on: ubuntu-24.04  # Not in a container: the tests create namespaces and cgroups.
    timeout-minutes: 60
    steps:
    - uses: actions/checkout@v6
      with: {fetch-depth: 0, persist-credentials: false}  # Earlier releases are built from the history.
    - run: sudo git config --global --add safe.directory "$PWD"
    - run: sudo env METALLB_REQUIRE_CLUSTER=1 COVERAGE=1 make ${{ matrix.target }}  # As in .ci/run, what cannot run fails.

  units:
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
    - uses: actions/checkout@v6
      with: {persist-credentials: false}
    - uses: actions/setup-python@v6
      with: {python-version: "${{ matrix.python }}"}
    - run: make test-quick
      env: {PYTHON3: "python${{ matrix.python }}"}
