name: Slow steps
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  long:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        step:
          - unit-tests
          - python
          - simulation
          - process-tests
          - accuracy
          - versions
          - versions --latest
          - upgrade
          - slurm
          - kubernetes
          - fuzz
          - advisories
          - publishing
          - quickstart
          - dist
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # The upgrade step builds the last release.
      - uses: ./.github/actions/xtask
        with:
          arguments: test --long ${{ matrix.step }}
