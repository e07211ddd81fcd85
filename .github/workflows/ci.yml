name: ci

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  parts:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.table.outputs.parts }}
    steps:
      - uses: actions/checkout@v4.2.2
        with:
          persist-credentials: false
      - id: table
        name: Read the numbers of the parts from tests/runs.tsv
        run: echo "parts=[$(cut -s -f 2 tests/runs.tsv | grep -xE '[0-9]+' | sort -nu | paste -sd ,)]" >>"$GITHUB_OUTPUT"

  part:
    needs: parts
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.parts) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      # The tests expect the packages of Debian 12. They mount small disks and make network namespaces.
      image: golang:1.27-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4.2.2
        with:
          fetch-depth: 0 # The tests build earlier releases from the history.
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2 # .ci/install takes from conda-forge what Debian lacks.
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/install ci
      - run: make ci PART=${{ matrix.part }}
