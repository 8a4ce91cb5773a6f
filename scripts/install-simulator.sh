#!/usr/bin/env bash
# Installs the simulator and some scenarios under a prefix such as /usr/local.
# Usage: scripts/install-simulator.sh SIMULATOR PREFIX
set -euo pipefail
simulator=${1:?usage: $0 SIMULATOR PREFIX}
prefix=${2:?usage: $0 SIMULATOR PREFIX}
scenarios=$(dirname "${BASH_SOURCE[0]}")/../sim-tests/scenarios

# The simulator reads its commit from a file next to itself, which does not belong in bin.
install -D --strip "$simulator" "$prefix/lib/campanile/campanile-sim"
if [[ -s $simulator.commit ]]; then
    install -m 644 "$simulator.commit" "$prefix/lib/campanile/campanile-sim.commit"
else
    echo "install-simulator: $simulator.commit is missing or empty, so replay commands will name no commit" >&2
    rm -f "$prefix/lib/campanile/campanile-sim.commit"
fi
mkdir -p "$prefix/bin"
ln -sf ../lib/campanile/campanile-sim "$prefix/bin/"
install -D -m 644 -t "$prefix/share/campanile/scenarios" \
    "$scenarios"/{clock-jump-at-dst,receiver-outage,split-brain,workflow-with-undo}.toml
