#!/usr/bin/env bash
# Runs npm in a directory. First it installs the directory's packages, if its lock file has changed since the last time.
#
#     scripts/npm.sh server/console run build
#     scripts/npm.sh server/console              only installs
set -euo pipefail
scripts=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cd "${1:?usage: scripts/npm.sh DIRECTORY [npm arguments]}"

is_recent='process.exitCode = +(parseInt(process.versions.node) < 26)'
if ! command -v npm >/dev/null || ! node -e "$is_recent"; then
    echo "$1 needs Node.js 26 or later with npm" >&2
    exit 1
fi

(
    "$scripts/lock.sh"
    if ! cmp -s package-lock.json node_modules/.installed; then
        echo "installing package-lock.json in $PWD/node_modules"
        npm ci --prefer-offline --no-audit --no-fund --loglevel=error
        cp package-lock.json node_modules/.installed
    fi
) 9<. >&2
[[ $# -eq 1 ]] || exec npm "${@:2}"
