name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  qualify:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix: # Together, the steps can exceed a job's limit of six hours.
        step: [test-upgrade, power-cut, test-kubernetes, fuzz, chaos, test-long-sim, test-long-live, mutants, test-long-seeds, soak]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the upgrade tests take the previous release from the history
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: rm -f qualification.json # the steps that it records as passed would not run again
      - run: sudo env "PATH=$PATH" make qualify STEPS=${{ matrix.step }}
        timeout-minutes: 165 # leaves time to upload the logs
      - if: always()
        run: sudo chown -R "$USER" .
      - if: always()
        uses: actions/upload-artifact@v6
        with:
          name: qualification-${{ matrix.step }}
          path: |
            qualification.json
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
