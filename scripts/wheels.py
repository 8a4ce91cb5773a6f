"""Builds the Python SDK's pure wheel, and a second that also has the binary. Needs hatchling, binutils and cargo."""

import argparse
import base64
import hashlib
import os
import re
import stat
import subprocess
import sys
import tempfile
from pathlib import Path
from zipfile import ZIP_DEFLATED, ZipFile, ZipInfo

from hatchling.builders.wheel import WheelBuilder

ROOT = Path(__file__).resolve().parents[1]
NOTICES = ROOT / "scripts/notices.py"
PURE = "py3-none-any"
ARCHITECTURES = {"Advanced Micro Devices X86-64": "x86_64", "AArch64": "aarch64"}
SYSTEM_LIBRARY = re.compile(r"(ld-linux-[\w-]+|lib(c|dl|gcc_s|m|pthread|rt|stdc\+\+|util|z))\.so\.\d")
RUNTIMES = {
    28: {"GLIBCXX": "3.4.24", "CXXABI": "1.3.11", "GCC": "7.0.0"},
    31: {"GLIBCXX": "3.4.28", "CXXABI": "1.3.12", "GCC": "7.0.0"},
    34: {"GLIBCXX": "3.4.29", "CXXABI": "1.3.13", "GCC": "7.0.0"},
    35: {"GLIBCXX": "3.4.30", "CXXABI": "1.3.13", "GCC": "12.0.0"},
    39: {"GLIBCXX": "3.4.33", "CXXABI": "1.3.15", "GCC": "14.0.0"},
}
"""The symbol versions that every distribution with glibc 2.N or later has, by auditwheel's policies."""


def numbers(version: str) -> list[int]:
    return [int(number) for number in version.split(".")]


def glibc_for(symbol_version: str) -> int | None:
    """Returns the N of the oldest glibc 2.N whose distributions all have a version such as `GLIBCXX_3.4.30`."""
    if symbol_version == "GLIBC_ABI_DT_RELR":
        return 36
    if not (match := re.fullmatch(r"(GLIBC|GLIBCXX|CXXABI|GCC)_([\d.]+)", symbol_version)):
        return None
    family = match[1]
    version = numbers(match[2])
    if family == "GLIBC":
        return version[1]
    return next((glibc for glibc, newest in RUNTIMES.items() if version <= numbers(newest[family])), None)


def platform_tag(elf: str) -> str:
    """`elf` is what readelf prints. pip checks only glibc, so a newer libstdc++ must raise the tag too."""
    (machine,) = re.findall(r"Machine: +(.*)", elf)
    if machine not in ARCHITECTURES:
        sys.exit(f"wheels: no platform tag is known for the architecture {machine}")
    needs = {version: glibc_for(version) for version in re.findall(r"Name: (\S+) +Flags", elf)}
    unusual = [name for name in re.findall(r"Shared library: \[(.*)\]", elf) if not SYSTEM_LIBRARY.fullmatch(name)]
    unusual += [version for version, glibc in needs.items() if glibc is None]
    if unusual:
        print(f"wheels: the binary needs {', '.join(unusual)}, so its wheel is only for this machine", file=sys.stderr)
        return f"linux_{ARCHITECTURES[machine]}"
    return f"manylinux_2_{max([min(RUNTIMES), *filter(None, needs.values())])}_{ARCHITECTURES[machine]}"


def add_binary(pure: Path, binary: Path, level: int) -> Path:
    readelf = ["readelf", "--wide", "--file-header", "--dynamic", "--version-info", str(binary)]
    tag = f"py3-none-{platform_tag(subprocess.check_output(readelf, env=os.environ | {'LC_ALL': 'C'}, text=True))}"
    name = pure.name.removesuffix(f"-{PURE}.whl")
    info = f"{name}.dist-info"
    script = f"{name}.data/scripts/campanile"

    with ZipFile(pure) as source:
        files = {script: binary.read_bytes()} | {path: source.read(path) for path in source.namelist()}
    files[f"{info}/licenses/THIRD-PARTY-NOTICES"] = subprocess.check_output([sys.executable, NOTICES])
    metadata = files[f"{info}/WHEEL"].decode()
    files[f"{info}/WHEEL"] = metadata.replace(PURE, tag).replace("Purelib: true", "Purelib: false").encode()
    del files[f"{info}/RECORD"]
    record = ""
    for path, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
        record += f"{path},sha256={digest},{len(content)}\n"
    files[f"{info}/RECORD"] = f"{record}{info}/RECORD,,\n".encode()

    wheel = pure.with_name(f"{name}-{tag}.whl")
    with ZipFile(wheel, "w") as target:
        for path, content in files.items():
            entry = ZipInfo(path)
            entry.external_attr = (stat.S_IFREG | (0o755 if path == script else 0o644)) << 16
            target.writestr(entry, content, ZIP_DEFLATED, level)
    return wheel


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("outdir", type=Path)
    parser.add_argument("--level", type=int, default=9, choices=range(10), help="of compression (default: 9)")
    arguments = parser.parse_args()
    if not arguments.binary.is_file():
        parser.error(f"{arguments.binary} is not a file")
    with tempfile.TemporaryDirectory() as scratch:
        stripped = Path(scratch, "campanile")
        subprocess.run(["strip", "-o", stripped, arguments.binary], check=True)
        (pure,) = WheelBuilder(str(ROOT / "sdk/python")).build(directory=str(arguments.outdir), versions=["standard"])
        print(pure, add_binary(Path(pure), stripped, arguments.level), sep="\n")


if __name__ == "__main__":
    main()
