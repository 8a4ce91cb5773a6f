"""Starts programs with their clock at another date, for data that expires. It needs a C compiler."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from unittest.mock import patch

LIBRARY = """
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
    int status = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += SHIFT;
    return status;
}
"""
"""A library to preload. The binary's allocator crashes under libfaketime."""


@contextmanager
def shifted_clock(shift: timedelta, scratch: Path) -> Iterator[None]:
    library = str(scratch / "clock.so")
    command = ["cc", "-shared", "-fPIC", f"-DSHIFT={int(shift.total_seconds())}L", "-xc", "-", "-o", library]
    subprocess.run(command, input=LIBRARY, text=True, check=True)
    with patch.dict(os.environ, LD_PRELOAD=library):
        yield
