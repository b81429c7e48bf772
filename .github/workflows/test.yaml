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
        target: [lint, core-units, coverage, core-parts, core-lab, system-code, system-kernel, system-cluster-then-lab]
    runs-on: ubuntu-24.04  # Not in a container: the tests create namespaces and cgroups.
    timeout-minutes: 60
    steps:
    - uses: actions/checkout@v6
      with: {fetch-depth: 0, persist-credentials: false}  # Earlier releases are built from the history.
    - uses: actions/setup-go@v6  # For flannel and kube-router.
      if: startsWith(matrix.target, 'system-')
      with: {go-version: "1.27", cache: false}
    - run: sudo git config --global --add safe.directory "$PWD"
    - run: sudo env "PATH=$PATH" METALLB_REQUIRE_CLUSTER=1 make ${{ matrix.target }}  # As in .ci/run, what cannot run fails.

  units:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
    - uses: actions/checkout@v6
      with: {persist-credentials: false}
    - uses: actions/setup-python@v6
      with: {python-version: "3.15"}
    - run: make test-quick  # Without root.
