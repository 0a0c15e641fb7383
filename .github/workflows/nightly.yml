name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml
    with:
      commands: >-
        [".ci/run", "make test-extended", "make test-consistency", "make test-system",
        "make test-haproxy HAPROXY=debian-13", "make test-haproxy HAPROXY=debian-testing",
        "make test-haproxy HAPROXY=debian-experimental"]
