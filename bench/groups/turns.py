"""Measures the `ROWS` on this tree, on etcd and on an earlier commit, in short alternating turns.

The members and clients of all systems stay up while one of them is under load. So the turns that are
compared lie about a second apart, and a drift in the machine's speed hardly changes their ratio.
"""

import sys
import tempfile
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median
from typing import Final

import msgspec

from bench.alternation import in_turns
from bench.commits import install, wrapper_of
from bench.groups.compare import Measurement, Result, client_of, running, summarize
from bench.groups.on_etcd import Etcd
from bench.groups.on_mosaik import Mosaik, MosaikFront
from bench.groups.rows import ROWS, Row
from bench.groups.system import System, Workload
from bench.postgres import temporary_database
from bench.processes import ClientFailed, NotRun
from bench.report import ROOT

__all__ = ["Ratio", "RowResult", "Turns", "run"]

#: The most seconds of the first turn, which is discarded.
_WARM_UP: Final = 0.4
#: Values above this size get turns of twice the length, because their snapshots take long.
_LARGE_VALUE: Final = 1024
_ATTEMPTS: Final = 2


class Ratio(msgspec.Struct, frozen=True):
    """This tree's rate divided by another system's in the neighbouring turn, over all turns."""

    median: float
    lowest: float
    highest: float


class RowResult(msgspec.Struct, frozen=True):
    """The results of ``mosaik``, ``etcd`` and ``commit``, and the first one's ratios to the others."""

    results: dict[str, Result]
    ratios: dict[str, Ratio]


class Turns(msgspec.Struct, frozen=True):
    """The measured rows, the reason for each row or system that did not run, and the failed attempts."""

    rows: dict[str, RowResult] = {}
    not_run: dict[str, str] = {}
    failures: list[str] = []

    def against_etcd(self) -> dict[str, RowResult]:
        """Return the rows in which both mosaik and etcd ran, each with a local log."""
        return {
            name: row
            for name, row in self.rows.items()
            if "etcd" in row.ratios and ROWS[name].variant != "postgres"
        }


async def run(
    names: Sequence[str],
    storage: str,
    *,
    commit: str | None,
    postgres: str | None,
    turns: int,
    seconds: float,
) -> Turns:
    """Measure some rows. A row that fails is reported, and tried once more on new members.

    Args:
        names: Keys of `ROWS`. Consecutive rows with the same data share their members.
        storage: mosaik's storage backend.
        commit: A commit to compare with.
        postgres: The URL of a PostgreSQL server on which databases may be created.
        turns: The number of measured turns of each system.
        seconds: The length of a turn.
    """
    found = Turns()
    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as directory:
        sources = {"mosaik": ROOT}
        try:
            sources |= {"commit": install(Path(directory), commit)} if commit else {}
        except NotRun as reason:
            found.not_run["commit"] = str(reason)

        async def start(stack: AsyncExitStack, row: Row) -> dict[str, System]:
            systems: dict[str, System] = {}
            kind = MosaikFront if row.variant == "front" else Mosaik
            for role, source in sources.items():
                url = (
                    stack.enter_context(temporary_database(postgres, "store={node}"))
                    if row.variant == "postgres"
                    else storage
                )
                systems[role] = kind(url, wrapper=wrapper_of(source))
                systems[role].name = f"commit {commit}" if role == "commit" else role
                await stack.enter_async_context(running(systems[role], 0.0))
            try:
                await stack.enter_async_context(running(etcd := Etcd(), 0.0))
            except NotRun as reason:
                found.not_run["etcd"] = str(reason)
                return systems
            return {"etcd": etcd, **systems}  # This tree's turn lies between the other two.

        waiting = deque((name, 1) for name in names)
        while waiting:
            first = ROWS[waiting[0][0]]
            try:
                async with AsyncExitStack() as stack:
                    systems = await start(stack, first)
                    while waiting and _setup(row := ROWS[name := waiting[0][0]]) == _setup(first):
                        found.rows[name] = await _alternate(systems, row.workload, turns, seconds)
                        waiting.popleft()
                        _show_progress(name, found.rows[name], len(waiting))
            except NotRun as reason:
                found.not_run[waiting.popleft()[0]] = str(reason)
            except ClientFailed as error:
                name, attempt = waiting.popleft()
                print(f"{name}: {error}", file=sys.stderr, flush=True)
                found.failures.append(f"{name}, attempt {attempt}: {error.summary}")
                if attempt < _ATTEMPTS:
                    waiting.appendleft((name, attempt + 1))
    return found


def _setup(row: Row) -> object:
    return row.variant, row.workload.keys, row.workload.value_size


def _show_progress(name: str, row: RowResult, remaining: int) -> None:
    ratios = "".join(f", {each.median:.2f} of {role}" for role, each in row.ratios.items())
    rate = row.results["mosaik"].rate
    print(f"{name}: {rate:,.0f}/s{ratios} ({remaining} to go)", file=sys.stderr, flush=True)


async def _alternate(
    systems: Mapping[str, System], workload: Workload, turns: int, seconds: float
) -> RowResult:
    seconds *= 2 if workload.value_size > _LARGE_VALUE else 1
    measured: dict[str, list[Measurement]] = {role: [] for role in systems}
    leaders = [await each.leader() for each in systems.values()]
    async with AsyncExitStack() as stack:
        clients = [
            (role, await stack.enter_async_context(client_of(system, workload)))
            for role, system in systems.items()
        ]
        for number, (role, take_turn) in in_turns(clients, 1 + turns):
            length = min(seconds, _WARM_UP) if number == 1 else seconds
            measured[role].append(await take_turn(length, 0.0))
            if failed := measured[role][-1].sample.failed:
                raise ClientFailed(f"{failed} replies of {role} were errors or wrong")
    if leaders != [await each.leader() for each in systems.values()]:
        raise ClientFailed("a system elected another leader")
    results = {
        role: summarize(systems[role].name, workload, runs[1:]) for role, runs in measured.items()
    }
    own = results.pop("mosaik")
    return RowResult(
        {"mosaik": own, **results}, {role: _ratio(own, it) for role, it in results.items()}
    )


def _ratio(own: Result, other: Result) -> Ratio:
    ratios = [mine / theirs for mine, theirs in zip(own.rates, other.rates, strict=True)]
    return Ratio(median(ratios), min(ratios), max(ratios))
