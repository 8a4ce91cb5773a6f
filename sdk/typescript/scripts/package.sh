#!/usr/bin/env bash
# Writes the npm tarball, and prints its name. Usage: sdk/typescript/scripts/package.sh OUTDIR
set -euo pipefail
outdir=$(realpath -m "${1:?usage: $0 OUTDIR}")
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# A copy leaves `dist` alone, which other programs may be using.
staging=$(mktemp -d)
trap 'rm -r "$staging"' EXIT
cp -r src scripts package.json package-lock.json tsconfig.json README.md LICENSE "$staging"
if cmp -s package-lock.json node_modules/.installed; then
    ln -s "$PWD/node_modules" "$staging"
fi
mkdir -p "$outdir"
cd "$staging"
node scripts/build.mjs >&2
npm pkg delete scripts devDependencies
npm pack --loglevel=error --pack-destination "$outdir"
