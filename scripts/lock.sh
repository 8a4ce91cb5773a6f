#!/usr/bin/env bash
# Locks the file that the caller has open as descriptor 9, until the caller closes it. macOS has no `flock`.
! command -v flock >/dev/null || exec flock 9
exec python3 -c 'import fcntl; fcntl.flock(9, fcntl.LOCK_EX)'
