#!/usr/bin/env bash
# Writes the npm tarball, and prints its name. Usage: sdk/typescript/scripts/package.sh OUTDIR
set -euo pipefail
outdir=$(realpath -m "${1:?usage: $0 OUTDIR}")
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# A directory of its own keeps files of earlier builds out of the tarball.
staging=$(mktemp -d)
trap 'rm -r "$staging"' EXIT
../../scripts/npm.sh . exec -- tsc --outDir "$staging/dist"
cp package.json README.md ../../LICENSE "$staging"
mkdir -p "$outdir"
cd "$staging"
npm pack --loglevel=error --pack-destination "$outdir"
