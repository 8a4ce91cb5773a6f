# Sourced by the `run` scripts of tests that need real programs. It reads the script's arguments into `binary`, enters
# the script's directory, and defines the functions that install programs under `cache`, once.

if [[ $# -lt 1 || ! -f $1 || ! -x $1 ]]; then
    echo "usage: $0 BINARY [unittest arguments], where BINARY is the path of a campanile executable" >&2
    exit 2
fi
binary=$(realpath "$1")
cache=${CAMPANILE_CACHE:-$HOME/.cache/campanile}
mkdir -p "$cache"
cache=$(realpath "$cache")
cd "$(dirname "$0")"

# install DIRECTORY FUNCTION [ARGUMENT] calls `FUNCTION DIRECTORY ARGUMENT`, unless that has succeeded before.
install() (
    if command -v flock >/dev/null; then exec 9>"$1.lock" && flock 9; fi
    # The marker is written last: an interrupted installation starts again.
    [[ -e $1/installed ]] || { echo "installing $1" && rm -rf "$1" && "$2" "$1" "${3:-}" && touch "$1/installed"; } >&2
)

from_pypi() {
    python3 -m venv "$1" && "$1/bin/python" -m pip install --quiet --disable-pip-version-check -r requirements.txt
}

from_conda_forge() {
    command -v micromamba >/dev/null &&
        micromamba create --quiet --yes --prefix "$1" --override-channels --channel conda-forge "$2"
}

# Only unpacks the package, which needs no root and starts no service.
from_debian() (
    command -v apt-get >/dev/null && mkdir -p "$1/lists/partial" && cd "$1" || exit 1
    apt=(apt-get -qq -o "Dir::State::Lists=$1/lists" -o "Dir::Cache=$1/lists" -o "APT::Sandbox::User=$(id -un)")
    "${apt[@]}" update && "${apt[@]}" download "$2" && dpkg-deb --extract ./*.deb . && rm -r lists ./*.deb
)

# Other requirements or another interpreter get another environment, so checkouts can share the cache.
key=$({ python3 -c 'import sys; print(sys.executable, sys.version)' || true; cat requirements.txt; } | cksum)
