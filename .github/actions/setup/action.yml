name: Set up
description: >-
  Adds what docs/building.md and tests/README.md require to the image rust:1.100-bookworm, which has Rust, GCC, git,
  curl and OpenSSL.

runs:
  using: composite
  steps:
    # A runner promises only 14 GB. The job mounts SDKs of the runner that it does not need in /unused.
    - name: Free disk space
      if: runner.environment == 'github-hosted'
      shell: bash
      run: |
        find /unused -mindepth 2 -delete
        df -h .

    # The runner's user owns the checkout, and the container runs as root.
    - name: Let git use the checkout
      shell: bash
      run: |
        git config --system --add safe.directory "$GITHUB_WORKSPACE"
        git config --system --add safe.directory "$GITHUB_WORKSPACE/.git"

    # The tests need systemd-analyze, and actions/cache compresses with zstd.
    - name: Install Debian's packages, rustfmt and clippy
      shell: bash
      env:
        DEBIAN_FRONTEND: noninteractive
      run: |
        apt-get update --quiet
        apt-get install --quiet --yes --no-install-recommends clang dpkg-dev libclang-dev systemd zstd
        rustup component add clippy rustfmt

    - name: Install micromamba
      shell: bash
      working-directory: /tmp
      env:
        VERSION: 2.9.0-0
        SHA256: 8761c382127e6363bd9e0a2451aa3ef90d071a79133f736e2f759a3bf13040dd
      run: |
        curl --fail --silent --show-error --location --retry 3 --output micromamba.tar.bz2 \
          "https://github.com/mamba-org/micromamba-releases/releases/download/$VERSION/micromamba-linux-64.tar.bz2"
        sha256sum --check <<<"$SHA256  micromamba.tar.bz2"
        tar --extract --file micromamba.tar.bz2 --directory /usr/local bin/micromamba

    # Debian's Python is too old.
    - name: Install Python
      shell: bash
      run: |
        micromamba create --quiet --yes --override-channels --channel conda-forge --prefix /opt/python python=3.15
        echo /opt/python/bin >>"$GITHUB_PATH"

    - uses: actions/setup-node@v6
      with:
        node-version: 26
