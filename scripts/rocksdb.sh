#!/usr/bin/env bash
# Provides a compiled RocksDB for every checkout, in ${CAMPANILE_CACHE:-~/.cache/campanile}.
#
#   rocksdb.sh static     compiles the bundled RocksDB for releases if that has not been done, and prints its directory,
#                         which also has the static libstdc++
#   rocksdb.sh prebuilt   prints the directory of conda-forge's build of the same version, if micromamba can install it
#                         and the bundled RocksDB has not been compiled
#   rocksdb.sh configure  writes .cargo/local.toml, which links conda-forge's build for development, if micromamba can
#                         install that. Otherwise cargo compiles RocksDB, in a development build without optimisation
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

cache=${CAMPANILE_CACHE:-$HOME/.cache/campanile}
cache=$(mkdir -p "$cache" && cd "$cache" && pwd -P)
# The crate's version is 0.19.0+11.8.1 or the like: the second part is RocksDB's.
version=$(sed -n '/^name = "librocksdb-sys"/{n;s/.*+\(.*\)"/\1/p;}' Cargo.lock)
prebuilt=$cache/rocksdb-$version
static=$cache/rocksdb-$version-static
exec 9>"$prebuilt.lock"
scripts/lock.sh

compile() {
    [ ! -e "$static/librocksdb.a" ] || return 0
    echo "setup: compiling RocksDB $version, once; this takes $(scripts/estimate.sh 10)" >&2
    local build=$static/build
    ROCKSDB_COMPILE=1 cargo build --release --locked -p librocksdb-sys --target-dir "$build" >&2
    mv "$build"/release/build/librocksdb-sys/*/out/librocksdb.a "$static/"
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
        # The linker searches this directory first. A release then runs where libstdc++ is older than the compiler's.
        runtime=$(${CXX:-c++} -print-file-name=libstdc++.a)
        [ ! -e "$runtime" ] || ln -sf "$runtime" "$static/"
        echo "$static"
        ;;
    prebuilt)
        if [ ! -e "$static/librocksdb.a" ] && install_prebuilt; then echo "$prebuilt/lib"; fi
        ;;
    configure)
        if install_prebuilt; then
            rpath="[\"-Clink-arg=-Wl,-rpath,$prebuilt/lib\"]"
            printf '%s\n' "env.ROCKSDB_LIB_DIR = \"$prebuilt/lib\"" "target.'cfg(unix)'.rustflags = $rpath" \
                "build.rustdocflags = $rpath" >.cargo/local.toml.new
            mv .cargo/local.toml.new .cargo/local.toml
        else
            rm -f .cargo/local.toml
        fi
        ;;
    *)
        echo "usage: $0 static|prebuilt|configure" >&2
        exit 2
        ;;
esac
