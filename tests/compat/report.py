"""The results of the scripts that `make compat` runs."""

import shutil
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path

from support.harness import Failure


class Report:
    """Prints and counts the results of checks."""

    def __init__(self) -> None:
        self.passed = 0
        self.failed = 0

    def check(self, name: str, action: Callable[[], object]) -> bool:
        try:
            action()
        except (Failure, subprocess.TimeoutExpired, OSError, LookupError, ValueError) as error:
            self.failed += 1
            print(f"FAILED {name}: {type(error).__name__}: {error}", flush=True)
            return False
        self.passed += 1
        print(f"ok     {name}", flush=True)
        return True

    def check_in_order(self, steps: Sequence[tuple[str, Callable[[], None]]]) -> bool:
        """Runs the steps up to the first that fails, since each builds on those before it."""
        return all(self.check(name, step) for name, step in steps)

    def finish(self, directory: Path) -> int:
        """Removes the nodes' directory unless a check has failed. Returns the exit status."""
        if self.failed:
            print(f"The nodes' logs and data are in {directory}")
        else:
            shutil.rmtree(directory)
        print(f"{self.passed} passed, {self.failed} failed")
        return 1 if self.failed else 0
