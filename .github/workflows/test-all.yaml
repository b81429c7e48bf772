# Runs `make test-all` every week, because new releases of dependencies can break it.
name: test-all
on:
  schedule:
  - cron: "17 3 * * 1"
  workflow_dispatch:
permissions: {contents: read}

jobs:
  test-all:
    runs-on: ubuntu-24.04  # Not in a container: the tests create namespaces and cgroups.
    timeout-minutes: 360
    steps:
    - uses: actions/checkout@v6
      with: {fetch-depth: 0, persist-credentials: false}  # Earlier releases are built from the history.
    - uses: actions/setup-go@v6  # For flannel, kube-router and MetalLB's own programs.
      with: {go-version: "1.27", cache: false}
    - run: sudo git config --global --add safe.directory '*'  # pip clones the checkout too.
    - run: sudo env "PATH=$PATH" .ci/run all
