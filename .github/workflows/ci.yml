# Provides a machine for `.ci/run`, which decides what is tested.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

# A push to a pull request cancels its earlier run. Each push to main has a run of its own.
concurrency:
  group: ci-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    # The tests unpack packages of Debian 12, and some are skipped without root.
    container:
      image: rust:1.100-bookworm
      # --init reaps orphaned processes. The capabilities and the AppArmor setting allow network and user namespaces.
      options: --init --shm-size=1g --cap-add=NET_ADMIN --cap-add=SYS_ADMIN --security-opt=apparmor=unconfined
      volumes:
        - /usr/local/.ghcup:/unused/ghcup
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    env:
      # The cache includes the copy of the checkout, whose file times tell cargo what has changed.
      CACHED: |
        ~/.cache/campanile
        /usr/local/cargo/registry
    steps:
      - uses: actions/checkout@v6
        with:
          # scripts/build-release.sh takes earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup

      # There are no fallback keys, because cargo never deletes the builds of old dependencies.
      - uses: actions/cache/restore@v5
        id: cache
        with:
          path: ${{ env.CACHED }}
          key: >-
            ci-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.cargo/config.toml', '.github/actions/setup/action.yml',
            '.github/workflows/ci.yml', 'tests/support/programs.py', 'tests/requirements.txt') }}

      - run: .ci/run

      # Pull requests use the cache of main. Their own would evict it.
      - uses: actions/cache/save@v5
        if: github.event_name == 'push' && steps.cache.outputs.cache-hit != 'true'
        with:
          path: ${{ env.CACHED }}
          key: ${{ steps.cache.outputs.cache-primary-key }}
