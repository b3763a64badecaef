# django_idempotency/internals relies on names that a release may change without notice.
name: pre-releases

on:
  schedule:
    - cron: "17 5 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  prerelease:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The upgrade test takes releases from git.
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: pip install tox
      - run: tox run -e prerelease
