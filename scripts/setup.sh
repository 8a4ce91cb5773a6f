#!/usr/bin/env bash
# Checks what a build needs: Rust, and for RocksDB and the Kafka client a C++ compiler, libclang and OpenSSL. As
# root, installs missing packages with apt. Otherwise prints the command to run and fails. Prints nothing if all is there.
set -euo pipefail

refuse() {
    echo "setup: $1" >&2
    exit 1
}

rust=1.100
command -v cargo >/dev/null || refuse "cargo is missing; install Rust $rust or later (https://rustup.rs)"
found=$(rustc --version | cut -d' ' -f2)
printf '%s\n' "$rust" "$found" | sort -c -t. -k1,1n -k2,2n 2>/dev/null ||
    refuse "Rust $found is older than $rust; run: rustup update"

if [ "$(uname)" = Darwin ]; then
    xcode-select -p >/dev/null 2>&1 || refuse "the C++ compiler and libclang are missing; run: xcode-select --install"
    # The places that the crate openssl-sys searches.
    [ -n "${OPENSSL_DIR:-}" ] || [ -d "$(brew --prefix openssl@3 2>/dev/null)" ] || pkg-config --exists openssl 2>/dev/null ||
        refuse "OpenSSL is missing; run: brew install openssl@3, or set OPENSSL_DIR"
    exit 0
fi
[ "$(uname)" = Linux ] || refuse "Campanile builds only on Linux and macOS; use a container or a virtual machine"
[ "$(uname -m)" != x86_64 ] || grep -qw sse4_2 /proc/cpuinfo || refuse "this processor lacks SSE 4.2, which RocksDB needs"

has_libclang() {
    # The paths that bindgen searches.
    if [ -n "${LIBCLANG_PATH:-}" ]; then
        [ -f "$LIBCLANG_PATH" ] || compgen -G "$LIBCLANG_PATH/libclang*.so*" >/dev/null ||
            refuse "LIBCLANG_PATH is $LIBCLANG_PATH, which has no libclang; correct it or unset it"
        return
    fi
    compgen -G '/usr/lib/llvm-*/lib/libclang*.so*' >/dev/null ||
        compgen -G '/usr/lib*/libclang*.so*' >/dev/null ||
        compgen -G '/usr/lib/*/libclang*.so*' >/dev/null
}

has_clang_headers() {
    # bindgen reads C headers with libclang, which needs clang's own stddef.h and the like.
    compgen -G '/usr/lib/llvm-*/lib/clang/*/include/stddef.h' >/dev/null ||
        compgen -G '/usr/lib*/clang/*/include/stddef.h' >/dev/null
}

packages=()
command -v g++ >/dev/null || command -v c++ >/dev/null || packages+=(g++)
command -v make >/dev/null || packages+=(make)
command -v flock >/dev/null || packages+=(util-linux)
pkg-config --exists openssl 2>/dev/null || packages+=(libssl-dev pkg-config)
has_libclang || packages+=(libclang-dev)
has_clang_headers || packages+=(clang)
if [ ${#packages[@]} -eq 0 ]; then
    ${CXX:-c++} -std=c++20 -x c++ -fsyntax-only - <<<'#include <bit>
        static_assert(std::popcount(3u) == 2);' 2>/dev/null ||
        refuse "${CXX:-c++} cannot compile C++20, which RocksDB needs; install GCC 11 or later"
    exit 0
fi

install="apt-get update && apt-get install --yes --no-install-recommends ${packages[*]}"
if [ "$(id -u)" -eq 0 ] && command -v apt-get >/dev/null; then
    echo "setup: installing ${packages[*]}"
    export DEBIAN_FRONTEND=noninteractive
    apt-get update --quiet
    apt-get install --quiet --yes --no-install-recommends "${packages[@]}"
elif command -v apt-get >/dev/null; then
    echo "setup: ${packages[*]} missing; run: sudo sh -c '$install'" >&2
    exit 1
else
    echo "setup: ${packages[*]} (as Debian calls them) missing; install them with this system's package manager" >&2
    exit 1
fi
