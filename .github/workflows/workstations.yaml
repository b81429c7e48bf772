# Installs lbctl on macOS and Windows, and runs it there.
name: workstations
on:
  pull_request:
  push:
    branches: [main]
  workflow_call:
permissions: {contents: read}

jobs:
  lbctl:
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 15
    defaults:
      run: {shell: bash}
    steps:
    - uses: actions/checkout@v6
      with: {persist-credentials: false}
    - uses: actions/setup-python@v6
      with: {python-version: "3.15"}
    - run: python -m pip install . pytest pytest-asyncio pytest-timeout
    - run: lbctl --help
    # The plugins in conftest.py and addopts need Linux.
    - run: >-
        python -m pytest --noconftest -o addopts=--import-mode=importlib
        tests/unit/lbctl/test_portability.py tests/unit/lbctl/test_situations.py
