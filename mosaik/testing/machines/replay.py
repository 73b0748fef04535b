"""Replay a log under other clocks and hash seeds, as the members of a group would."""

from __future__ import annotations

import multiprocessing
import os
import pickle
import time
from collections.abc import Callable, Generator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from typing import Any, Final
from unittest.mock import patch

import time_machine

from mosaik.machines.isolation import Isolation
from mosaik.machines.state_machine import ApplyContext, StateMachine
from mosaik.primitives.encoding.codec import Codec
from mosaik.testing.checks.digest import digest_of, parts_of

Factory = Callable[[], StateMachine[Any, Any, Any]]
#: Encoded commands with their contexts.
Log = list[tuple[bytes, ApplyContext]]

#: Set in the worker processes, which may import a module that calls `check_machine`.
WORKER_VARIABLE: Final = "MOSAIK_REPLAY_WORKER"
#: Times that differ in every field and in the weekday, with the log time between them. Their local zones
#: are more than a day apart.
_CLOCKS: Final = (
    (datetime(1971, 1, 2, 3, 4, 5, 6000, UTC), "WEST+12"),
    (datetime(2200, 11, 25, 14, 37, 48, 901_000, UTC), "EAST-12:45"),
)


@contextmanager
def _wall_clock(now: datetime, zone: str) -> Generator[None]:
    try:
        with time_machine.travel(now.timestamp(), tick=False), patch.dict(os.environ, TZ=zone):
            time.tzset()
            yield
    finally:
        time.tzset()


def _replay(factory: Factory, log: Log, clock: tuple[datetime, str]) -> dict[str, str]:
    """Return the digest of each result and of each part of the final state."""
    digests: dict[str, str] = {}
    with _wall_clock(*clock):
        machine = factory()
        machine.reset()
        for version in range(2, machine.version + 1):
            machine.migrate(version)
        decode = Codec[Any](machine.command_type).decode
        for payload, context in log:
            try:
                result: Any = Isolation().run(machine.apply_batch, [(decode(payload), context)])
            except Exception as error:  # noqa: BLE001 - it is compared like a result
                result = type(error)
            digests[f"the result of log entry {context.cursor.index}"] = digest_of(result)
    return digests | {name: digest_of(part) for name, part in parts_of(machine).items()}


def _require_equal(one: dict[str, str], other: dict[str, str], cause: str) -> None:
    for name in one | other:
        if one.get(name) != other.get(name):
            raise AssertionError(f"{name} depends on {cause}")


def require_any_clock(factory: Factory, log: Log) -> None:
    """Raise `AssertionError` if replays with different wall clocks differ."""
    early, late = (_replay(factory, log, clock) for clock in _CLOCKS)
    cause = (
        "the clock, the local time zone, a random value or a global variable. Use the context's "
        "time_ms in UTC, or pass the value as an argument"
    )
    _require_equal(early, late, cause)


def _replay_pickled(factory: bytes, log: Log) -> dict[str, str]:
    # Unpickling here turns a failed import into an exception, instead of the end of the worker.
    return _replay(pickle.loads(factory), log, _CLOCKS[0])  # noqa: S301 - from the parent process


@contextmanager
def hash_seed_check(factory: Factory) -> Generator[Callable[[Log], None]]:
    """Yield a function that raises `AssertionError` if replays with different hash seeds differ.

    A process cannot change its seed, so two workers replay. Their seeds are fixed, to be reproducible.
    """
    pickled = pickle.dumps(factory)
    with ExitStack() as stack:
        workers: Sequence[ProcessPoolExecutor] = [
            stack.enter_context(ProcessPoolExecutor(1, multiprocessing.get_context("spawn")))
            for _ in range(2)
        ]
        for seed, worker in enumerate(workers, 1):
            with patch.dict(os.environ, {"PYTHONHASHSEED": str(seed), WORKER_VARIABLE: "1"}):
                worker.submit(int)  # The first task starts the process.

        def check(log: Log) -> None:
            one, other = [worker.submit(_replay_pickled, pickled, log) for worker in workers]
            cause = "hash order. Call sorted() on a set before you use its order, and avoid hash()"
            _require_equal(one.result(), other.result(), cause)

        workers[0].submit(_replay_pickled, pickled, []).result()  # It raises if loading fails.
        yield check
