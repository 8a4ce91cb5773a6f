#!/usr/bin/env bash
# Creates the Python environment of the tests and tools if it is missing, and prints its directory.
#
#     $(scripts/venv.sh)/bin/pytest
set -euo pipefail

requirements=$(dirname "${BASH_SOURCE[0]}")/../tests/requirements.txt
if ! python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 15))' 2>/dev/null; then
    echo "The tests need python3 in version 3.15 or later, with the venv module." \
        "Found: $(python3 --version 2>/dev/null || echo none)." >&2
    exit 1
fi

# Other requirements or another interpreter get another environment, so checkouts can share the cache.
key=$({ python3 -c 'import sys; print(sys.base_prefix, sys.version)'; cat "$requirements"; } | cksum)
cache=${CAMPANILE_CACHE:-$HOME/.cache/campanile}
cache=$(mkdir -p "$cache" && cd "$cache" && pwd -P)
venv=$cache/venv-${key%% *}

exec 9>"$venv.lock"
"$(dirname "${BASH_SOURCE[0]}")/lock.sh"
# The marker is written last: an interrupted installation starts again.
if [[ ! -e $venv/installed ]]; then
    echo "installing tests/requirements.txt in $venv"
    python3 -m venv --clear "$venv"
    "$venv/bin/python" -m pip install --quiet --disable-pip-version-check --requirement "$requirements"
    touch "$venv/installed"
fi >&2
echo "$venv"
