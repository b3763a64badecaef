name: tests

on:
  push:
    branches: [main]
  pull_request:
  # These two run `.ci/run --all`.
  schedule:
    - cron: "43 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

env:
  ALL: ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && '--all' || '' }}

jobs:
  list:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v5
      - id: list
        shell: bash # with pipefail
        run: |
          parts=$(.ci/run $ALL --list | jq --raw-input --null-input --compact-output '[inputs]')
          echo "parts=$parts" >> "$GITHUB_OUTPUT"

  part:
    name: ${{ matrix.part }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    runs-on: ubuntu-latest
    # .ci/run installs packages of Debian as root. Ubuntu has Chromium only as a snap.
    container:
      image: python:3.15-bookworm
      options: --shm-size=1g # PostgreSQL shares memory between its processes
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The upgrade test and the check of the API take releases from git.
      # The checkout belongs to the user of the runner, and the container runs as root.
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/fetch-conformance /tmp/conformance
      - run: .ci/run $ALL ${{ matrix.part }}
        env:
          CONFORMANCE_DATA: /tmp/conformance
      - if: failure() || cancelled()
        uses: actions/upload-artifact@v4
        with:
          name: report-${{ matrix.part }}
          path: build/ci
