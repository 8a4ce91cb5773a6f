#!/usr/bin/env bash
# Provides one compiled RocksDB for every profile and checkout, in ${CAMPANILE_CACHE:-~/.cache/campanile}.
#
#   rocksdb.sh static     compiles the bundled RocksDB if that has not been done, and prints the library's directory
#   rocksdb.sh prebuilt   prints the directory of conda-forge's build of the same version, if micromamba can install it
#                         and the bundled RocksDB has not been compiled
#   rocksdb.sh configure  writes .cargo/local.toml for development: it links conda-forge's build if micromamba can
#                         install that, and the static library otherwise
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

cache=$(realpath -m "${CAMPANILE_CACHE:-$HOME/.cache/campanile}")
# The crate's version is 0.19.0+11.8.1 or the like: the second part is RocksDB's.
version=$(sed -n '/^name = "librocksdb-sys"/{n;s/.*+\(.*\)"/\1/p}' Cargo.lock)
prebuilt=$cache/rocksdb-$version
static=$cache/rocksdb-$version-static
mkdir -p "$cache"
exec 9>"$prebuilt.lock"
flock 9

compile() {
    [ ! -e "$static/librocksdb.a" ] || return 0
    echo "setup: compiling RocksDB $version, once; this takes $(scripts/estimate.sh 10)" >&2
    local build=$static/build
    mkdir -p "$build"
    install -C scripts/c++-precompiled "$build/"
    ROCKSDB_COMPILE=1 CXX=${CXX:-$build/c++-precompiled} \
        cargo build --release --locked -p librocksdb-sys --target-dir "$build" >&2
    mv "$build"/release/build/librocksdb-sys-*/out/librocksdb.a "$static/"
    rm -rf "$build"
}

# The marker is written last: an interrupted installation starts again.
install_prebuilt() {
    [ ! -e "$prebuilt/installed" ] || return 0
    command -v micromamba >/dev/null && rm -rf "$prebuilt" &&
        micromamba create --quiet --yes --prefix "$prebuilt" --override-channels --channel conda-forge \
            "rocksdb=$version" >&2 && touch "$prebuilt/installed"
}

case ${1:-} in
    static)
        compile
        echo "$static"
        ;;
    prebuilt)
        if [ ! -e "$static/librocksdb.a" ] && install_prebuilt; then echo "$prebuilt/lib"; fi
        ;;
    configure)
        if install_prebuilt; then
            rpath="[\"-Clink-arg=-Wl,-rpath,$prebuilt/lib\"]"
            settings="env.ROCKSDB_LIB_DIR = \"$prebuilt/lib\"
target.'cfg(unix)'.rustflags = $rpath
build.rustdocflags = $rpath"
        else
            compile
            settings="env.ROCKSDB_LIB_DIR = \"$static\"
env.ROCKSDB_STATIC = \"1\""
        fi
        echo "$settings" >.cargo/local.toml
        ;;
    *)
        echo "usage: $0 static|prebuilt|configure" >&2
        exit 2
        ;;
esac
