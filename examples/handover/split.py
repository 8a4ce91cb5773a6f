"""Splits a namespace's schedules between two clusters at the instant T. docs/guide/scaling.md has the steps.

Usage: python3 split.py T [TASK...]

It reads export.json and tasks.json, and writes old.json, new.json and release.txt. It changes no cluster. Each TASK
keeps its schedule on the old cluster, to be moved by hand. Needs Python 3.15, and `campanile` in PATH.
"""

import json
import math
import re
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

instant = datetime.fromisoformat
T = instant(sys.argv[1])
if T.tzinfo is None or datetime.now(UTC) >= T:
    sys.exit("T must be in the future, and have an offset such as Z")
created = {task.get("name"): task["created_at"] for task in json.loads(Path("tasks.json").read_bytes())["items"]}


def milliseconds(duration):
    count, unit = re.fullmatch(r"(\d+)(\w+)", duration).groups()
    return int(count) * {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}[unit]


def boundary(task):
    anchor = instant(task.get("start_at", created[task["name"]]))
    periods = [milliseconds(schedule["every"]) for schedule in task["schedules"] if "every" in schedule]
    return max(anchor, T + (anchor - T) % timedelta(milliseconds=math.lcm(*periods)))


def occurs(task):
    command = ["campanile", "validate", "-f", "-"]
    errors = subprocess.run(command, input=json.dumps(task), capture_output=True, text=True, check=False).stderr
    return not re.search("no schedule has an occurrence|never occurs|not after start_at", errors)


old = []
new = []
release = []
refused = []
for task in json.loads(Path("export.json").read_bytes()):
    name = task["name"]
    if task.get("kind") == "source" or "backup" in task.get("target", {}):
        print(f"{name}: not copied")
        continue
    if not task.get("schedules"):
        new.append(task)
        continue
    if task.get("triggers"):
        sys.exit(f"{name}: the bounds would drop events. First give its schedules a task of their own")
    keys = {key for schedule in task["schedules"] for key in schedule}
    start = boundary(task)
    held = {"labels": task.get("labels", {}) | {"campanile/set": "handover"}}
    copy = task | held | {"start_at": start.isoformat()}
    by_hand = name in sys.argv[2:]
    if by_hand or task.get("state") == "finished" or "remaining" in task or "delay" in keys or not occurs(copy):
        state = "paused" if task.get("state") == "paused" else "active"
        new.append(task | held | {"schedules": [], "remaining": None, "state": state})
        advice = "move it by hand" if by_hand else "remove the schedule from its code"
        print(f"{name}: stays on the old cluster. After the switch, {advice}")
        continue
    new.append(copy)
    starts_later = "start_at" in task and instant(task["start_at"]) == start
    old.append(task | ({"schedules": []} if starts_later else {"end_at": start.isoformat()}))
    has_earlier_at = any(instant(schedule["at"]) < start for schedule in task["schedules"] if "at" in schedule)
    needs_anchor = "every" in keys and ("start_at" not in task or len(task["schedules"]) > 1)
    if has_earlier_at or needs_anchor or "jitter" in task:
        print(f"{name}: after the switch, give its code start_at {start.isoformat()}")
    else:
        release.append(name)
    if "shift" in keys or task.get("overlap", "").startswith("buffer"):
        refused.append(name)

if refused:
    sys.exit(
        f"{', '.join(refused)}: a split could lose a shifted or buffered occurrence. To move these by hand later, run\n"
        f"python3 split.py {' '.join(sys.argv[1:] + refused)}"
    )
Path("old.json").write_text(json.dumps(old, indent=2))
Path("new.json").write_text(json.dumps(new, indent=2))
Path("release.txt").write_text("".join(f"{name}\n" for name in release))
