name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

env:
  # scripts/check.sh reads this line.
  RUST_VERSION: 1.100.1

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/prepare
      # The tests create mounts and network namespaces.
      - run: sudo env "PATH=$PATH" "RUSTUP_HOME=$HOME/.rustup" .ci/run
