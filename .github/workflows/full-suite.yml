name: Full suite

on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  shard:
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4, 5, 6]
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build the released commits.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      # No job starts after 200 minutes, which leaves time for the summary.
      - name: Run one shard
        env:
          SHARD: ${{ matrix.shard }}/${{ strategy.job-total }}
        run: sudo env "PATH=$PATH" "RUSTUP_HOME=$HOME/.rustup" make test-all "SHARD=$SHARD" MINUTES=200
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: verdicts-${{ matrix.shard }}
          path: /var/cache/holdfast/verdicts
