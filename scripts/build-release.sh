#!/usr/bin/env bash
# Builds the binary of a released commit for compatibility tests, once, and prints its path.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

commit=${1:?usage: $0 COMMIT}
cache=${CAMPANILE_CACHE:-$HOME/.cache/campanile}
binary=$cache/campanile-$commit
if [ ! -x "$binary" ]; then
    scripts/rocksdb.sh configure
    tree=$(mktemp -d)
    trap 'rm -rf "$tree"' EXIT
    git archive "$commit" | tar -x -C "$tree"
    cp -r --parents .cargo scripts/c++-precompiled "$tree/"
    # It is built once and runs for minutes, so not even its dependencies are optimised.
    (cd "$tree" && CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 cargo build --locked --bin campanile \
        --target-dir target --config 'profile.dev.package."*".opt-level=0' >&2)
    mv "$tree/target/debug/campanile" "$binary"
fi
echo "$binary"
