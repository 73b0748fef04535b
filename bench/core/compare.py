"""Measures the systems in alternating turns, and formats the medians.

In its turn, a system starts on empty directories and runs every workload. A turn counts only if no call
failed and every audit passed.
"""

import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import Final

from bench.alternation import in_turns
from bench.core.systems import System, build_hashicorp, on_mosaik
from bench.core.trio import AuditFailed, Load, running
from bench.processes import NotRun
from bench.report import Report, table
from mosaik import MosaikError

__all__ = ["run"]

_KIB: Final = 2**10
_MIB: Final = 2**20
#: Each workload of small commands, and the share of ``commands`` that it submits.
_SMALL: Final = {
    "`execute`, 1 caller": (Load("execute", 100, callers=1), 0.01),
    "`execute`, 256 callers": (Load("execute", 100, callers=256), 1),
    "`feed`, 1,000 in flight": (Load("feed", 100, callers=2, batch=500), 1),
    "`execute_many`, 1,000 in flight": (Load("execute_many", 100, callers=2, batch=500), 1),
}
#: Each workload of large commands submits 1 KiB for each of ``commands``.
_LARGE: Final = {
    "4 KiB, 256 callers": Load("execute", 4 * _KIB, callers=256),
    "64 KiB, 64 callers": Load("execute", 64 * _KIB, callers=64),
    "1 MiB, 8 callers": Load("execute", _MIB, callers=8),
}

#: The figures of one turn, by workload and unit. A unit that ends in "/s" is a rate, and any other a cost.
type _Figures = dict[tuple[str, str], float]


async def run(storage: str, *, commands: int, runs: int) -> Report:
    """Give each system ``runs`` turns, whose workloads have about this many small commands each."""
    systems = [on_mosaik(storage)]
    turns: dict[str, list[_Figures]] = {}
    notes: list[str] = []
    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as directory:
        try:
            systems.append(build_hashicorp(Path(directory)))
        except NotRun as reason:
            notes.append(f"hashicorp/raft: not run: {reason}.")
        for number, system in in_turns(systems, runs):
            print(f"turn {number}/{runs}, {system.name}", file=sys.stderr)
            try:
                figures = await _take_turn(system, commands)
            except (AuditFailed, MosaikError, TimeoutError) as error:
                message = str(error).strip() or repr(error)
                print(message, file=sys.stderr)
                last_line = message.splitlines()[-1]
                notes.append(f"A turn of {system.name} failed and is left out: `{last_line}`")
            else:
                turns.setdefault(system.name, []).append(figures)
    measured = {each.name: turns[each.name] for each in systems if each.name in turns}
    method = f"Medians of {runs} turns, with `--core-commands {commands}`."
    text = "\n\n".join([method, *_compare(measured), *notes])
    has_failed = len(turns.get(systems[0].name, [])) < runs
    return Report.of_tables(text)._replace(has_failed=has_failed)


async def _take_turn(system: System, commands: int) -> _Figures:
    figures: _Figures = {}
    async with running(system) as trio:
        figures["An idle member", "MiB of memory"] = trio.memory_mib()
        await trio.load(Load("execute", 100, callers=16), 100)  # Warm up.
        for title, (load, share) in _SMALL.items():
            count = max(1, round(commands * share))
            cost = await trio.load(load, count)
            figures[title, "commands/s"] = count / cost.elapsed
            figures[title, "CPU µs per command"] = 1e6 * cost.cpu / count
        title = f"Restart with {trio.count:,} commands in the log"
        figures[title, "seconds"], figures[title, "CPU seconds"] = await trio.restart_follower()
        for title, load in _LARGE.items():
            count = max(1, commands * _KIB // load.size)
            cost, mib = await trio.load(load, count), count * load.size / _MIB
            figures[title, "MiB/s"] = mib / cost.elapsed
            figures[title, "CPU ms per MiB"] = 1e3 * cost.cpu / mib
        figures["Failover after SIGKILL", "seconds"] = await trio.fail_over()
    return figures


def _compare(turns: Mapping[str, Sequence[_Figures]]) -> list[str]:
    """Return a table with the better median of each row in bold, and count the rows that mosaik loses."""
    if not turns:
        return []
    lines, lost, has_rival = [["workload", "unit", *turns]], 0, len(turns) > 1
    for row in next(iter(turns.values()))[0]:
        medians = [median(each[row] for each in own) for own in turns.values()]
        best = max(medians) if row[1].endswith("/s") else min(medians)
        lost += medians[0] != best
        cells = [f"{each:,.{2 if each < 10 else 0}f}" for each in medians]
        if has_rival:
            cells[medians.index(best)] = f"**{cells[medians.index(best)]}**"
        lines.append([*row, *cells])
    verdict = f"The better figure is bold. mosaik loses {lost} of {len(lines) - 1} rows."
    return [table(lines, labels=2), *[verdict] * has_rival]
