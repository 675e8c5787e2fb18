name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  campaigns:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix: # Together, the steps can exceed a job's limit of six hours.
        step: [bench-random, chaos-hostile, test-long-alone, test-upgrade, chaos-live, power-cut, test-kubernetes, test-extended, test-long-live, soak, test-long-sim, mutants, fuzz, chaos-sim]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the upgrade tests take the previous release from the history
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: sudo env "PATH=$PATH" make nightly STEPS=${{ matrix.step }}
        timeout-minutes: 285 # leaves time to upload the logs
      - if: always()
        run: sudo chown -R "$USER" .
      - if: always()
        uses: actions/upload-artifact@v6
        with:
          name: nightly-${{ matrix.step }}
          path: |
            build/qualify
            build/soak/*.log
            build/soak/samples.csv

  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: pipx run pip-audit --strict --no-deps --disable-pip --requirement requirements.lock
