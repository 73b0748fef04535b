"""Runs one suite on the mosaik that it can import. Arguments: a directory, the suite, patterns of rows.

It answers each line of input with one of JSON. ``next`` moves to the next row and checks it,
``turn ROUND REPEATS`` times both sides, ``profile REPEATS`` profiles the work, and ``stop`` ends the suite.
"""

import asyncio
import cProfile
import gc
import io
import logging
import os
import pkgutil
import pstats
import sys
from collections.abc import Callable, Sequence
from contextlib import aclosing
from fnmatch import fnmatchcase
from typing import Any

import msgspec

from bench.features.catalogue import SUITES
from bench.features.programs import profiling_children, spent
from bench.features.replies import Reply
from bench.features.row import Row, Rows, settled
from bench.processes import NotRun


class Worker:
    """Steps through the rows of a suite that match any of the patterns."""

    _row: Row

    def __init__(self, suite: str, patterns: Sequence[str]) -> None:
        self.rows = self._select(suite, patterns)

    @staticmethod
    async def _select(suite: str, patterns: Sequence[str]) -> Rows:
        function, *arguments = SUITES[suite]
        rows: Rows = pkgutil.resolve_name(f"bench.features.suites.{function}")(*arguments)
        async with aclosing(rows):
            async for row in rows:
                if any(fnmatchcase(row.name, pattern) for pattern in patterns):
                    yield row

    async def answer(self, request: str) -> Reply:
        """Carry out a request. The reply reports any failure."""
        verb, *numbers = request.split()
        reply = Reply()
        try:
            if verb == "turn":
                reply.seconds, reply.baseline_seconds = await self._take_turn(*map(int, numbers))
            elif verb == "profile":
                reply.profile = await self._profile(int(numbers[0]))
            elif verb == "stop":
                await self.rows.aclose()
            elif row := await anext(self.rows, None):
                self._row, reply.row, reply.against = row, row.name, row.against
                gc.collect()
                started = spent()
                await row.verify()
                reply.seconds = spent() - started
        except NotRun as reason:
            reply.problem = f"not run: {reason}"
        except Exception as error:  # noqa: BLE001 - an earlier commit may lack anything
            last_line = (str(error).strip().splitlines() or [""])[-1]
            reply.problem = f"failed: {type(error).__name__}: {last_line:.300}"
        return reply

    async def _take_turn(self, number: int, repeats: int) -> tuple[float, float]:
        await settled(self._row.prepare())
        step = 1 if number % 2 else -1
        costs = [await _cost(it, repeats) for it in (self._row.work, self._row.baseline)[::step]]
        work, baseline = costs[::step]
        return work, baseline

    async def _profile(self, repeats: int) -> str:
        await settled(self._row.prepare())
        with profiling_children() as files, cProfile.Profile() as profiler:
            await _cost(self._row.work, repeats)
        await _cost(self._row.baseline, repeats)  # Later checks compare the states of both sides.
        sources: Sequence[Any] = files or [profiler]
        stats = pstats.Stats(*sources, stream=(text := io.StringIO()))
        stats.sort_stats("tottime").print_stats(25)
        return text.getvalue().strip("\n")


async def _cost(function: Callable[[], object], repeats: int) -> float:
    started = spent()
    for _ in range(repeats):
        await settled(function())
    return (spent() - started) / repeats


async def _serve(worker: Worker) -> None:
    async with aclosing(worker.rows):
        while request := await asyncio.to_thread(sys.stdin.readline):
            print(msgspec.json.encode(await worker.answer(request)).decode(), flush=True)


if __name__ == "__main__":
    # The user's own settings must not lead a row to a real cluster, or through a proxy.
    for variable in [*os.environ]:
        if variable.upper().startswith(("MOSAIK_", "ETCD")) or variable.upper().endswith("_PROXY"):
            del os.environ[variable]
    os.environ["MOSAIK_ASSUME_DISK"] = "1"  # The benchmark may run in a container.
    os.chdir(sys.argv[1])
    logging.disable(logging.WARNING)
    asyncio.run(_serve(Worker(sys.argv[2], sys.argv[3:])))
