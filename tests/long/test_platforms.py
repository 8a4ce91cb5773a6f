"""Other platforms, from x86-64 Debian: the demo on an emulated arm64 Linux, and a type check for macOS."""

import os
import shlex
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from support.harness import ROOT, environment
from support.programs import InstallError, call, install, missing, unpack_debian, write_launcher

# They need no binary for this machine.
pytestmark = [pytest.mark.long, pytest.mark.lint]

ARM64 = "aarch64-unknown-linux-gnu"
MACOS = "aarch64-apple-darwin"
MACOS_RUST = "1.96.0"
BUILDS = ROOT / (os.environ.get("CARGO_TARGET_DIR") or "target") / "cross"

OWN_PATH = r"""
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

ssize_t readlink(const char *path, char *buffer, size_t size) {
    if (strcmp(path, "/proc/self/exe") != 0) return readlinkat(AT_FDCWD, path, buffer, size);
    return stpncpy(buffer, getenv("LAUNCHER"), size) - buffer;
}
"""
"""Makes the demo take its launcher for itself, so that its nodes start in QEMU without a setting of the kernel."""


def toolchain(name: str, fill: Callable[[Path], None]) -> Path:
    if os.uname().machine != "x86_64":
        pytest.skip("the toolchains are for x86-64")
    try:
        return install(f"toolchain-{name}", fill)
    except InstallError as error:
        missing(str(error))


def cargo(target: str, variables: dict[str, str | Path], *arguments: str) -> None:
    # Even an empty RUSTFLAGS replaces the flags of .cargo/local.toml, which are for this machine.
    common = {"CARGO_INCREMENTAL": "0", "CARGO_TARGET_DIR": BUILDS, "RUSTFLAGS": ""}
    # The packaged compilers for other platforms are older than the project's.
    command = ["cargo", *arguments, "--ignore-rust-version", "--locked", "--keep-going", f"--target={target}"]
    subprocess.run(command, cwd=ROOT, env=os.environ | common | variables, check=True)


def install_macos(directory: Path) -> None:
    # The dependencies would only add a second C compiler.
    create = ["micromamba", "create", "--quiet", "--yes", "--override-channels", "--channel=conda-forge", "--no-deps"]
    names = ["rust", "rust-std-x86_64-unknown-linux-gnu", f"rust-std-{MACOS}"]
    call(*create, "--prefix", directory, *(f"{name}={MACOS_RUST}" for name in names))


def test_macos() -> None:
    """Nothing is linked, so no C or C++ is compiled, and Apple's SDK is not needed."""
    directory = toolchain(f"macos-{MACOS_RUST}", install_macos)
    variables = {
        "RUSTC": directory / "bin/rustc",
        # With any directory here, RocksDB's build script only generates the bindings.
        "ROCKSDB_LIB_DIR": directory,
        "BINDGEN_EXTRA_CLANG_ARGS": "-ffreestanding",
    }
    # A setting for the `links` key of a crate replaces its build script.
    libraries = ["lz4", "mimalloc", "openssl", "rdkafka", "ring_core_0_17_14_", "z", "zstd"]
    unbuilt = [f"--config=target.{MACOS}.{library}.rustc-link-lib=[]" for library in libraries]
    cargo(MACOS, variables, "check", *unbuilt, "--package=campanile-cli", "--package=campanile", "--all-features")


def install_arm64(directory: Path) -> None:
    host = directory / "host"
    target = directory / "target"
    directory.mkdir()
    unpack_debian(host, "g++-aarch64-linux-gnu", "rustc-web", "qemu-user-static")
    unpack_debian(target, "libstd-rust-web-dev", "libssl-dev", "libstdc++6", architecture="arm64")
    (host / "usr/lib/rustlib" / ARM64).symlink_to(target / "usr/lib/rustlib" / ARM64)

    # librdkafka expects OpenSSL under one prefix.
    for headers in target.glob("usr/include/**/openssl"):
        shutil.copytree(headers, directory / "openssl/include/openssl", dirs_exist_ok=True)
    (directory / "openssl/lib").mkdir()
    for pattern in ("libssl.so*", "libcrypto.so*"):
        for library in target.glob(f"usr/lib/aarch64-linux-gnu/{pattern}"):
            (directory / "openssl/lib" / library.name).symlink_to(library)

    tools = directory / "bin"
    gnu = f"{host}/usr/bin/aarch64-linux-gnu"
    unpacked = ["env", f"LD_LIBRARY_PATH={host}/usr/lib/x86_64-linux-gnu"]
    write_launcher(tools / "rustc", *unpacked, host / "usr/bin/rustc", f"--sysroot={host}/usr")
    write_launcher(tools / "gcc", *unpacked, f"{gnu}-gcc", f"--sysroot={host}")
    write_launcher(tools / "c++", *unpacked, f"{gnu}-g++", f"--sysroot={host}")
    write_launcher(tools / "ar", *unpacked, f"{gnu}-ar")
    write_launcher(tools / "ld", *unpacked, f"{gnu}-ld")
    write_launcher(tools / "gcc-unoptimised", "sh", "-c", 'exec "$0" "$@" -O0 -g0', tools / "gcc")
    (directory / "own-path.c").write_text(OWN_PATH)
    call(tools / "gcc", "-shared", "-fPIC", "-o", directory / "own-path.so", directory / "own-path.c")


def arm64_variables(directory: Path) -> dict[str, str | Path]:
    tools = directory / "bin"
    wrapper = BUILDS / "arm64-c++"
    # The script that speeds up RocksDB's build calls the `c++` in PATH.
    with_tools = f'PATH={shlex.quote(str(tools))}:$PATH CXX= exec "$0" "$@"'
    write_launcher(wrapper, "sh", "-c", with_tools, ROOT / "scripts/c++-precompiled")
    return {
        "RUSTC": tools / "rustc",
        "RUSTFLAGS": "-Ctarget-feature=+crc,+aes",
        "CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER": tools / "gcc",
        "BINDGEN_EXTRA_CLANG_ARGS": "-ffreestanding",
        "OPENSSL_DIR": directory / "openssl",
        "ROCKSDB_COMPILE": "1",
        "HOST_CC": "cc",
        "TARGET_CC": tools / "gcc",
        "TARGET_CXX": wrapper,
        # librdkafka's `configure` reads these, and must not find this machine's libraries.
        "CC": tools / "gcc-unoptimised",
        "CXX": tools / "c++",
        "AR": tools / "ar",
        "PKG_CONFIG_LIBDIR": directory / "openssl/lib",
    }


def emulated(directory: Path, binary: Path) -> Path:
    """Returns a script that runs an arm64 binary."""
    launcher = binary.with_name(f"{binary.name}-emulated")
    # QEMU's default processor authenticates pointers, which is slow to emulate.
    qemu = [directory / "host/usr/bin/qemu-aarch64-static", "-cpu", "cortex-a72", "-L", directory / "target"]
    slow = ["CAMPANILE_HEARTBEAT=300ms", "CAMPANILE_ELECTION_MIN=1500ms", "CAMPANILE_ELECTION_MAX=3s"]
    # LD_PRELOAD would also reach the launcher's own shell, so the library is an option of the loader.
    loader = [directory / "target/lib/ld-linux-aarch64.so.1", "--preload", directory / "own-path.so"]
    write_launcher(launcher, "env", f"LAUNCHER={launcher}", *slow, *qemu, *loader, binary)
    return launcher


def test_arm64() -> None:
    directory = toolchain("arm64", install_arm64)
    cargo(ARM64, arm64_variables(directory), "build", "--package=campanile-cli")
    campanile = emulated(directory, BUILDS / ARM64 / "debug/campanile")
    subprocess.run([campanile, "demo", "--for=60s"], env=environment(), timeout=900, check=True)
