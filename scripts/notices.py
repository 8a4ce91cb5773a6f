"""Prints the licences and notices of the third-party code in the binary. Needs cargo, and only Python's own modules."""

import argparse
import json
import os
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
NOTICE_FILE = re.compile(r"((un)?licen[cs]e|copying|copyright|notice)(?!.*\.(rs|c|h|py|sh)$)", re.IGNORECASE)
NOT_LINKED = {"contrib", "debian", "examples", "packaging", "programs", "snappy", "tests", "zlib-ng"}
"""Folders of crates whose code is not compiled."""
GPL_ALTERNATIVE = re.compile(r"/(rocksdb|zstd)/COPYING$|rocksdb/.*/COPYING\.A?GPLv\d|self_cell-.*/LICENSE-GPLv2")
"""These offer a choice of licences. Campanile uses them under the Apache and BSD licences."""
LIBRARIES = {
    "libmimalloc-sys": "mimalloc",
    "librocksdb-sys": "RocksDB, Copyright (c) Meta Platforms, Inc. and affiliates",
    "libz-sys": "zlib",
    "lz4-sys": "LZ4",
    "rdkafka-sys": "librdkafka",
    "zstd-sys": "Zstandard",
}
"""The C and C++ libraries that crates bundle."""
OTHER_APACHE_CODE = [
    "OpenSSL 3 (Apache-2.0), Copyright (c) The OpenSSL Project Authors, Eric A. Young and Tim J. Hudson",
    "The Rust standard library (MIT OR Apache-2.0), Copyright (c) The Rust Project Contributors",
]
MIT = """\
Permission is hereby granted, free of charge, to any person obtaining a copy of this software and associated
documentation files (the "Software"), to deal in the Software without restriction, including without limitation the
rights to use, copy, modify, merge, publish, distribute, sublicense, and/or sell copies of the Software, and to permit
persons to whom the Software is furnished to do so, subject to the following conditions:

The above copyright notice and this permission notice shall be included in all copies or substantial portions of the
Software.

THE SOFTWARE IS PROVIDED "AS IS", WITHOUT WARRANTY OF ANY KIND, EXPRESS OR IMPLIED, INCLUDING BUT NOT LIMITED TO THE
WARRANTIES OF MERCHANTABILITY, FITNESS FOR A PARTICULAR PURPOSE AND NONINFRINGEMENT. IN NO EVENT SHALL THE AUTHORS OR
COPYRIGHT HOLDERS BE LIABLE FOR ANY CLAIM, DAMAGES OR OTHER LIABILITY, WHETHER IN AN ACTION OF CONTRACT, TORT OR
OTHERWISE, ARISING FROM, OUT OF OR IN CONNECTION WITH THE SOFTWARE OR THE USE OR OTHER DEALINGS IN THE SOFTWARE."""
APACHE = (ROOT / "LICENSE").read_text().partition("APPENDIX")[0]

Crate = dict[str, Any]
"""A package of `cargo metadata`."""


def linked_crates(package: str, rustflags: str = "") -> list[Crate]:
    """Returns the third-party crates in a package's binary for this machine."""

    def cargo(*arguments: str) -> str:
        variables = os.environ | {"RUSTFLAGS": rustflags}
        return subprocess.check_output(["cargo", *arguments, "--locked"], cwd=ROOT, env=variables, encoding="utf-8")

    tree = cargo("tree", "--package", package, "--edges=normal,no-proc-macro", "--prefix=none")
    metadata = json.loads(cargo("metadata", "--format-version=1", "--filter-platform=host-tuple"))
    known = {(crate["name"], crate["version"]): crate for crate in metadata["packages"]}
    crates = [known[key] for key in sorted(set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE)))]
    return [crate for crate in crates if crate["source"]]


def standard_text(crate: Crate) -> str:
    """Returns the licence of a crate that names it, but was published without its text."""
    choices = re.split(r" OR |/", crate["license"] or "")
    if not any(" AND " in choice for choice in choices):
        if "Apache-2.0" in choices:
            return APACHE
        if "MIT" in choices:
            authors = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
            return f"Copyright (c) {authors}\n\n{MIT}"
    sys.exit(f"notices: {crate['name']} has no licence file; add the text of {crate['license']} to {__file__}")


def notices(crate: Crate) -> Iterator[tuple[str, str]]:
    """Yields the title and the text of each of a crate's notices."""
    directory = Path(crate["manifest_path"]).parent
    title = f"{crate['name']} {crate['version']} ({crate['license']})"
    if crate["name"] in LIBRARIES:
        title += f", with {LIBRARIES[crate['name']]}"
    files = sorted(
        Path(folder, name).relative_to(directory)
        for folder, _, names in os.walk(directory)
        for name in names
        if NOTICE_FILE.match(name) or folder.endswith("/LICENSES")
    )
    if not any(NOTICE_FILE.match(file.parts[0]) and not file.name.upper().startswith("NOTICE") for file in files):
        yield title, standard_text(crate)
    for file in files:
        if NOT_LINKED.isdisjoint(file.parts) and not GPL_ALTERNATIVE.search(str(directory / file)):
            yield f"{title}: {file}", (directory / file).read_text("utf-8", "replace")


def render(crates: list[Crate]) -> str:
    entries = [(title, APACHE) for title in OTHER_APACHE_CODE]
    entries += [entry for crate in crates for entry in notices(crate)]
    entries += [("The web console's npm packages", (ROOT / "server/dist/licenses.txt").read_text("utf-8"))]
    # Texts that differ only in white space are printed once.
    groups: dict[str, dict[str, str]] = defaultdict(dict)
    for title, text in entries:
        groups["".join(text.split())][title] = text
    lines = ["Campanile contains the following software. Each text applies to the software that is named above it."]
    for group in groups.values():
        lines += ["", "=" * 80, *group, "=" * 80, "", next(iter(group.values())).strip("\n")]
    return "\n".join(lines) + "\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--simulator", action="store_true", help="also cover campanile-sim")
    with_simulator = parser.parse_args().simulator
    crates = linked_crates("campanile-cli")
    if with_simulator:
        crates += [crate for crate in linked_crates("campanile-sim-tests", "--cfg madsim") if crate not in crates]
    sys.stdout.buffer.write(render(crates).encode())


if __name__ == "__main__":
    main()
