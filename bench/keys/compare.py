"""Fills one member with keys and restarts it, on this tree and optionally on an earlier commit."""

import json
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from bench.commits import install, wrapper_of
from bench.keys.member import IN_FLIGHT
from bench.processes import NotRun
from bench.report import ROOT, table

__all__ = ["measure", "run"]


def run(storage: str, *, keys: int, commit: str | None) -> str:
    """Return a table with a column for each version."""
    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as name:
        try:
            earlier = {f"commit {commit}": install(Path(name), commit)} if commit else {}
        except NotRun as reason:
            return f"Not run: {reason}"
        sources = {**earlier, "now": ROOT}
        columns = [measure(storage, keys, wrapper_of(each)) for each in sources.values()]
    lines = [[f"{storage}, {keys:,} keys", *sources]]
    lines += ([what, *(f"{each[what]:,.1f}" for each in columns)] for what in columns[0])
    return table(lines, labels=1)


def measure(storage: str, keys: int, wrapper: Sequence[str] = ()) -> dict[str, float]:
    """Return the figures of the version that the command prefix ``wrapper`` selects."""

    def step(name: str, directory: Path) -> dict[str, float]:
        program = sys.executable, "-m", "bench.keys.member"
        arguments = name, str(directory), storage, str(keys)
        output = subprocess.check_output([*wrapper, *program, *arguments])
        figures: dict[str, float] = json.loads(output)
        return figures

    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as name:
        full, empty = Path(name, "full"), Path(name, "empty")
        filled = step("fill", full)
        disk = sum(each.stat().st_size for each in full.rglob("*") if each.is_file())
        killed = step("restart", full)
        stopped = step("start", full)
        step("start", empty)
        heap = step("heap", full)["heap"] - step("heap", empty)["heap"]
    return {
        "Repeats that get their result, %": killed["answered"] * 100,
        "Heap for each key, bytes": heap / keys,
        "Disk for each key, with log and snapshots, bytes": disk / keys,
        f"Longest pause of the loop, {IN_FLIGHT} in flight, ms": filled["pause"] * 1e3,
        "Longest pause of the loop in a snapshot, ms": killed["pause"] * 1e3,
        "Restart after a kill, CPU ms": killed["restart"] * 1e3,
        "Restart after a snapshot, CPU ms": stopped["restart"] * 1e3,
        f"Keyed write, {IN_FLIGHT} in flight, CPU µs": filled["together"] * 1e6,
        "Keyed write, one at a time, CPU µs": filled["alone"] * 1e6,
    }
