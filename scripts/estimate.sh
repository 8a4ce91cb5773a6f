#!/usr/bin/env bash
# Prints how long work takes on this machine's cores, given its processor minutes on a fast machine. A slow or shared
# machine needs twice as long, and a build keeps at most six cores busy.
set -euo pipefail
cores=$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
cores=$((cores < 6 ? cores : 6))
minutes=$(((${1:?usage: $0 PROCESSOR_MINUTES} + cores - 1) / cores))
echo "about $minutes to $((2 * minutes)) minutes on this machine"
