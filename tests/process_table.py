"""The processes of this machine, as `ps` lists them. Zombies count as ended."""

import subprocess


def _rows() -> list[list[str]]:
    listed = subprocess.check_output(["ps", "-A", "-o", "pid=,ppid=,stat="], text=True)
    return [line.split() for line in listed.splitlines()]


def _parents() -> dict[int, int]:
    return {int(pid): int(parent) for pid, parent, state in _rows() if state[0] != "Z"}


def stopped() -> set[int]:
    return {int(pid) for pid, _, state in _rows() if state[0] == "T"}


def running(pids: set[int]) -> set[int]:
    return pids & _parents().keys()


def children(pid: int) -> set[int]:
    return {child for child, parent in _parents().items() if parent == pid}


def descendants(pid: int) -> set[int]:
    parents, found = _parents(), {pid}
    while more := {child for child, parent in parents.items() if parent in found} - found:
        found |= more
    return found - {pid}
