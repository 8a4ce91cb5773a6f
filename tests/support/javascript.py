"""Makes each test of a JavaScript file a pytest test.

A title that ends in `@long` gets that marker. A file runs once for all its long tests, and once for all the others.
"""

import functools
import re
import subprocess
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

import pytest

from support.programs import npm_project

Result = tuple[str, str | None]
"""A test's title, and its error if it did not pass."""


@functools.cache
def typescript_sdk() -> Path:
    """Returns the SDK's directory, once `dist` is up to date."""
    sdk = npm_project("sdk/typescript")
    subprocess.run(["flock", "tsconfig.json", "node_modules/.bin/tsc", "--build"], cwd=sdk, check=True)
    return sdk


def titles(file: Path) -> list[str]:
    """Reads the titles from the source, so that collecting tests needs no Node.js."""
    return [title for _, title in re.findall(r"""^ *test\((['"])(.*?)\1,""", file.read_text(), re.MULTILINE)]


def is_long(title: str) -> bool:
    return title.endswith("@long")


def marks(file: Path, title: str) -> list[pytest.MarkDecorator]:
    """A file that draws inputs imports the module that reads the seed."""
    found = [pytest.mark.property] if "/support/seed." in file.read_text() else []
    return [*found, pytest.mark.long] if is_long(title) else found


def each_test(files: Iterable[Path]) -> pytest.MarkDecorator:
    """Gives a test the parameters `file` and `title`."""
    tests = [
        pytest.param(file, title, id=f"{file.name}: {title}", marks=marks(file, title))
        for file in sorted(files)
        for title in titles(file)
    ]
    assert tests, "found no tests"
    return pytest.mark.parametrize(("file", "title"), tests)


@dataclass(frozen=True)
class FileRun:
    file: Path
    process: subprocess.CompletedProcess[str]
    results: list[Result]

    def check(self, title: str) -> None:
        """Fails if this test did not pass, or if something went wrong that no test would report."""
        __tracebackhide__ = True
        output = f"{self.process.stdout}{self.process.stderr}"
        expected = {other for other in titles(self.file) if is_long(other) == is_long(title)}
        if different := {found for found, _ in self.results} ^ expected:
            pytest.fail(f"these did not run, or have no literal title: {different}\n{output}", pytrace=False)
        if self.process.returncode != 0 and not any(error for _, error in self.results):
            pytest.fail(f"{self.file.name} failed outside its tests:\n{output}", pytrace=False)
        if errors := [error for found, error in self.results if found == title and error]:
            pytest.fail("\n".join(errors), pytrace=False)
