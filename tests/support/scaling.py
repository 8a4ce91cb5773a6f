"""The code blocks of the guide to scaling, and a shell that runs them."""

import re
import subprocess
import sys
from pathlib import Path

from support.harness import BINARY, DEADLINE_SECONDS, ROOT, environment

PAGE = (ROOT / "docs/guide/scaling.md").read_text()


def block(heading: str) -> str:
    """The first code block after the heading that starts so."""
    return re.findall(rf"^#+ {re.escape(heading)}.*?^```\w+\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)[0]


def shell(script: str, directory: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    if not (directory / "campanile").exists():
        (directory / "campanile").symlink_to(BINARY)
    path = f"{directory}:{Path(sys.executable).parent}:{environment()['PATH']}"
    return subprocess.run(
        ["sh", "-ec", script],
        cwd=directory,
        env=environment() | variables | {"PATH": path},
        capture_output=True,
        text=True,
        timeout=DEADLINE_SECONDS,
        check=False,
    )
