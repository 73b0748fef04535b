"""Inject a seeded sequence of faults into a cluster while a test's workload runs.

Theory of operation
-------------------
One task repeats three steps: let the workload make progress, inject a fault, and recover the cluster. Faults
never overlap, so the group must survive each one. The kinds are dealt like a shuffled deck: each occurs once
before any occurs again. Every fault gets a generator of its own, so one whose draws depend on timing does
not change the later faults.

If the task fails, it interrupts the workload, which would otherwise time out and hide the cause. If the
workload fails, the task is cancelled and no node is restarted, so the stores stay as they were.
"""

import asyncio
import math
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from itertools import islice
from random import Random
from typing import Any, Final

from mosaik._util.loops import run_together
from mosaik.errors import ConfigError
from mosaik.testing.processes.fault_kinds import KINDS
from mosaik.testing.processes.recovery import (
    POLL_INTERVAL,
    ClusterControls,
    read_capabilities,
    recover,
    undo_faults,
)

type _Kind = str | Callable[[Any, Random], Awaitable[object]]

#: The most seconds that a fault waits for a write. A workload may only read.
_PROGRESS_TIMEOUT: Final = 2.0
#: The range of the seconds from that write to the fault.
_GAP: Final = (0.1, 0.5)
#: The number of the latest faults that a failure names.
_MAX_SHOWN: Final = 10


class VacuousRun(AssertionError):
    """A crash test has shown nothing, because no fault happened or no command was acknowledged."""


class Faults:
    """The progress of one `Cluster.faults` block.

    Attributes:
        seed: The value of `seed=` that repeats this sequence of faults.
        injected: The name of each fault that has begun, in order.
        done: Whether the cluster has recovered from `count` faults. Without a count, from one fault
            of each kind.
        began: The `time.monotonic` at which the block began.
        ended: The `time.monotonic` at which the block ended, or infinity while it runs.
    """

    def __init__(self, seed: int) -> None:
        self.seed: Final = seed
        self.injected: Final[list[str]] = []
        self.done = False
        self.began: Final = time.monotonic()
        self.ended = math.inf

    def __str__(self) -> str:
        names = self.injected[-_MAX_SHOWN:] or ["nothing"]
        if len(self.injected) > _MAX_SHOWN:
            names.insert(0, f"{len(self.injected) - _MAX_SHOWN} earlier faults")
        return f"faults(seed={self.seed}) has injected {', '.join(names)}"


@asynccontextmanager
async def inject_faults(
    cluster: ClusterControls,
    faults: Faults,
    count: int | None,
    kinds: Sequence[_Kind] | None,
    timeout: float,
) -> AsyncGenerator[Faults]:
    """Implement `Cluster.faults`, and report the progress in `faults`."""
    __tracebackhide__ = True
    if count is not None and count < 1:
        raise ConfigError(f"count must be at least 1, not {count}; omit it for no limit")
    if kinds is not None:
        _validate_kinds(cluster, kinds)
    await recover(cluster, timeout)
    deck = kinds or _shorten(await _promised_kinds(cluster), count, faults.seed)
    leaving = asyncio.Event()

    async def inject_all() -> None:
        __tracebackhide__ = True
        for kind, random in islice(_deal(deck, faults.seed), count):
            waits = [_wait_for_progress(cluster, random.uniform(*_GAP)), leaving.wait()]
            await run_together(waits, until=asyncio.FIRST_COMPLETED)
            if leaving.is_set():
                return
            faults.injected.append(getattr(kind, "__name__", str(kind)))
            inject = KINDS[kind].inject if isinstance(kind, str) else kind
            await inject(cluster, random)
            await recover(cluster, timeout)
            faults.done = len(faults.injected) >= (count or len(deck))

    failure: BaseException | None = None
    was_interrupted = False
    try:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(inject_all(), name="mosaik random faults")
            try:
                yield faults
            except asyncio.CancelledError:
                was_interrupted = True
                raise
            leaving.set()
    except BaseExceptionGroup as errors:
        failure = errors.exceptions[0]
    finally:
        faults.ended = time.monotonic()
        undo_faults(cluster)
    if failure is not None:
        failure.__suppress_context__ |= was_interrupted  # The cancellation is only its effect.
        raise failure  # Outside the handler, so that the group does not become its context.
    if not faults.injected:
        raise VacuousRun(
            "the run is vacuous: the block ended before the first fault; keep the workload "
            "running with `while not faults.done:`"
        )
    await recover(cluster, timeout)


def _validate_kinds(cluster: ClusterControls, kinds: Sequence[_Kind]) -> None:
    choices = f"pass a list of async functions or of the names {', '.join(KINDS)}"
    if isinstance(kinds, str) or callable(kinds) or not kinds:
        raise ConfigError(f"kinds={kinds!r} is not a list of faults; {choices}")
    for kind in kinds:
        if callable(kind):
            continue
        if kind not in KINDS:
            raise ConfigError(f"there is no fault {kind!r}; {choices}")
        if obstacle := KINDS[kind].find_obstacle(cluster):
            raise ConfigError(f"cannot inject {kind!r}: {obstacle}; remove it from kinds=")


async def _promised_kinds(cluster: ClusterControls) -> Sequence[_Kind]:
    promises = {None, *await read_capabilities(cluster)}
    return [
        name
        for name, kind in KINDS.items()
        if kind.promise in promises and kind.find_obstacle(cluster) is None
    ]


def _shorten(deck: Sequence[_Kind], count: int | None, seed: int) -> Sequence[_Kind]:
    """Return up to `count` of the kinds of fault in random order, with `kill_all` first if it is among them.

    A short run must include `kill_all`, because after any other fault the peers can replace the writes that a
    store has lost.
    """
    shuffled = [kind for kind, _ in islice(_deal(deck, seed), len(deck))]
    return sorted(shuffled, key=lambda kind: kind != "kill_all")[:count]


def _deal(deck: Sequence[_Kind], seed: int) -> Iterator[tuple[_Kind, Random]]:
    random = Random(seed)  # noqa: S311 - it must be repeatable
    while True:
        for kind in random.sample(deck, len(deck)):
            yield kind, Random(random.getrandbits(64))  # noqa: S311 - as above


async def _wait_for_progress(cluster: ClusterControls, gap: float) -> None:
    """Wait up to two seconds for a command to be applied, and then for `gap` more seconds.

    This gives the workload's clients time to reconnect before the next fault.
    """
    node = cluster.nodes[0]
    before = (await node.status())["applied"]
    for _ in range(round(_PROGRESS_TIMEOUT / POLL_INTERVAL)):
        await asyncio.sleep(POLL_INTERVAL)
        if (await node.status())["applied"] > before:
            break
    await asyncio.sleep(gap)
