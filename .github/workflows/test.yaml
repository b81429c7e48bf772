# Runs `make test`, real Kubernetes included, for pull requests and for main.
name: test
on:
  pull_request:
  push:
    branches: [main]
permissions: {contents: read}

jobs:
  test:
    runs-on: ubuntu-24.04  # Not in a container: the tests create namespaces and cgroups.
    timeout-minutes: 60
    steps:
    - uses: actions/checkout@v6
      with: {fetch-depth: 0, persist-credentials: false}  # Earlier releases are built from the history.
    - run: sudo git config --global --add safe.directory "$PWD"
    - run: sudo .ci/run
