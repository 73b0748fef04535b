"""Leads a worker for this tree, and one for an earlier commit, through the rows in alternating turns."""

import sys
import tempfile
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from bench.alternation import in_turns
from bench.commits import install, install_tree, wrapper_of
from bench.features.catalogue import SUITES, patterns_in, selects
from bench.features.replies import Reply, Result
from bench.features.tables import summary, tables
from bench.processes import ClientFailed, NotRun, open_client
from bench.report import ROOT, Report

#: A turn repeats a quick row for about this many CPU seconds.
_TURN: Final = 0.01

type Ask = Callable[[str], Awaitable[Reply]]


async def run(patterns: Sequence[str], *, runs: int, commit: str | None, profile: bool) -> Report:
    """Measure the rows that match a pattern ``SUITE[/ROW]``. A pattern that matches none is a failure."""
    if unknown := [it for it in patterns if not any(patterns_in(suite, [it]) for suite in SUITES)]:
        raise SystemExit(f"no suite matches {unknown[0]!r}; the suites are {', '.join(SUITES)}")
    suites = {suite: rows for suite in SUITES if (rows := patterns_in(suite, patterns))}
    results: list[Result] = []
    with tempfile.TemporaryDirectory(prefix="mosaik-bench-") as name:
        _show("installing")
        try:
            earlier = [install(Path(name), commit)] if commit else []
        except NotRun as reason:
            raise SystemExit(str(reason)) from None
        for number, (suite, rows) in enumerate(suites.items(), 1):
            _show(progress := f"suite {number}/{len(suites)}, {suite}")
            # pytest rewrites the modules that a distribution lists, and an editable one lists none.
            tree = install_tree(Path(name, "tree")) if suite == "first-use" else ROOT
            async with AsyncExitStack() as stack:
                workers = [await _start(stack, each, suite, rows) for each in (tree, *earlier)]
                async for result in measure(suite, workers, runs=runs, profile=profile):
                    _show(f"{progress}: measured {result.name.partition('/')[2]}")
                    results.append(result)
    _show("")
    results += [
        Result(pattern, problem="failed: no row has such a name")
        for pattern in patterns
        if not any(selects(pattern, each.name) for each in results)
    ]
    has_failed = any(each.problem.startswith("failed") for each in results)
    return Report(summary(results), results, has_failed, tables(results, commit))


def _show(progress: str) -> None:
    if sys.stderr.isatty():
        print(f"\r\x1b[K{progress}", end="", file=sys.stderr, flush=True)


async def _start(stack: AsyncExitStack, source: Path, suite: str, rows: Sequence[str]) -> Ask:
    directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="mosaik-bench-"))
    exchange = await stack.enter_async_context(
        open_client("bench.features.worker", directory, suite, *rows, wrapper=wrapper_of(source))
    )
    stack.push_async_callback(_ask, exchange, "stop")  # A killed worker would leave its servers.
    return partial(_ask, exchange)


async def _ask(exchange: Callable[[str], Awaitable[bytes]], request: str) -> Reply:
    try:
        return msgspec.json.decode(await exchange(f"{request}\n"), type=Reply)
    except ClientFailed as error:
        return Reply(problem=f"failed: {error.summary}")


async def measure(
    suite: str, workers: Sequence[Ask], *, runs: int, profile: bool
) -> AsyncGenerator[Result]:
    """Yield the result of each row. The first worker has this tree, and a second one the commit."""
    ours, *others = workers
    ended = ""  # Why the commit's worker has no more rows.
    while (first := await ours("next")).row:
        checks = {ours: first}
        for other in others:
            checks[other] = reply = await other("next")
            if reply.row != first.row:
                reply.problem = ended = ended or reply.problem or "failed: its suite has ended"
        result = await _measure_row(f"{suite}/{first.row}", checks, runs)
        if profile and result.seconds:
            result.profile = (await ours(f"profile {_repeats(result.seconds / 10)}")).profile
        yield result
    if first.problem:
        yield Result(f"{suite}/*", problem=first.problem)


def _repeats(seconds: float) -> int:
    return max(1, round(_TURN / seconds))


async def _measure_row(name: str, checks: dict[Ask, Reply], runs: int) -> Result:
    first, *_ = checks.values()
    if first.problem:
        return Result(name, first.against, problem=first.problem)
    # A slow row gets half as many turns as asked for, and a quick one three times as many.
    rounds = max((runs + 1) // 2, min(3 * runs, int(0.2 * runs / first.seconds)))
    problems = {ask: reply.problem for ask, reply in checks.items()}
    turns: dict[Ask, list[Reply]] = {ask: [] for ask in checks}
    for number, ask in in_turns([*checks], rounds):
        if not problems[ask]:
            turns[ask].append(reply := await ask(f"turn {number} {_repeats(first.seconds / 2)}"))
            problems[ask] = reply.problem
    ours, *others = checks
    result = Result(name, first.against, problem=problems[ours])
    if not result.problem:
        result.seconds = min(each.seconds for each in turns[ours])
        result.baseline_seconds = min(each.baseline_seconds for each in turns[ours])
        result.ratio = result.seconds / result.baseline_seconds
        for other in others:
            result.commit_problem = problems[other]
            if not result.commit_problem:
                result.commit_seconds = min(each.seconds for each in turns[other])
                result.gain = result.commit_seconds / result.seconds
    return result
