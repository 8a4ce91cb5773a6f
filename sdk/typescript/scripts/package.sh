#!/usr/bin/env bash
# Writes the npm tarball, and prints its name. Usage: sdk/typescript/scripts/package.sh OUTDIR
set -euo pipefail
mkdir -p "${1:?usage: $0 OUTDIR}"
outdir=$(cd "$1" && pwd)
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# A copy leaves `dist` alone, which other programs may be using.
staging=$(mktemp -d)
trap 'rm -r "$staging"' EXIT
cp -r src scripts package.json package-lock.json tsconfig.json README.md LICENSE "$staging"
if cmp -s package-lock.json node_modules/.installed; then
    ln -s "$PWD/node_modules" "$staging"
fi
cd "$staging"
node scripts/build.mjs >&2
npm pkg delete scripts devDependencies
npm pack --loglevel=error --pack-destination "$outdir"
