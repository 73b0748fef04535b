"""KILL: what was acknowledged outlives the process, however it ends."""

from __future__ import annotations

import random
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from mosaik.errors import ConfigError
from mosaik.testing.storage.context import Ground
from mosaik.testing.storage.harness.crash_states import crashes, extremes, lay_out
from mosaik.testing.storage.harness.disk import Moment
from mosaik.testing.storage.harness.reopen import Survey, files
from mosaik.testing.storage.harness.replay import Replay
from mosaik.testing.storage.harness.strace import (
    SYNCS,
    WRITES,
    Call,
    needs_tracer,
    numbered,
    traced,
)
from mosaik.testing.storage.rule import Broken, Mark, NotApplicable, NotAttested, rule
from mosaik.testing.storage.worker.client import Worker
from mosaik.testing.storage.workload import History, Reading

__all__ = ["expect", "last_of", "require_poisoned"]

#: Steps of a history after which it begins anew with batches of the same kinds.
_KINDS: Final = 12
#: A step that appends to one log, and truncates the other.
_BOTH: Final = 9
#: Kills in the middle of writing, and how many where no call can be chosen for them.
_ROUNDS: Final = 5
_CHANCES: Final = 60
_KILLS: Final = 6
#: More steps than a process writes before it is killed.
_MANY: Final = 1_000_000


def last_of(lines: Sequence[str], word: str, otherwise: int) -> int:
    """The number of the last line that begins with a word."""
    numbers = [int(line.split()[1]) for line in lines if line.startswith(word)]
    return numbers[-1] if numbers else otherwise


def expect(found: Reading, least: int, most: int, when: str) -> int:
    """The step that was found.

    Raises:
        Broken: it is none from ``least`` to ``most``.
    """
    right = found.outcome in {"state", "suspect"} and least <= found.served <= found.step <= most
    if not right:
        wanted = f"step {least}" if least == most else f"one of the steps {least} to {most}"
        raise Broken(f"{when}: {wanted} should be there, and the store gives: {found}")
    return found.step


def require_poisoned(writer: Worker, seed: int, step: int) -> None:
    """A commit has failed; this opening may acknowledge nothing more."""
    writer.tell("run", seed, step, 1)
    said = writer.until("ran")
    if not said[-2].startswith((f"failed {step} StoragePoisoned", f"failed {step} StorageLost")):
        raise Broken(f"a commit had failed with its outcome unknown, and the next one: {said[-2]}")


@rule(
    "KILL-01",
    "After a SIGKILL all acknowledged batches are there, and at most the one that was under way, whole.",
    Mark.KILL_SAFE,
)
def killed_while_writing(ground: Ground) -> None:
    _kill_by_chance(ground, _ROUNDS)
    try:
        _kill_at_every_call(ground)
    except NotAttested:  # then it takes many more to meet what a commit leaves for a moment only
        _kill_by_chance(ground, _CHANCES)


def _kill_at_every_call(ground: Ground) -> None:
    """Kills at each write and each sync of a commit for two logs.

    Raises:
        NotAttested: there is no tracer, or there are no files, or no such calls.
    """
    needs_tracer()
    place, seed = ground.quick("call"), ground.seed
    url = ground.subject.url(place)
    writer = ground.fork()
    writer.do("open", url, str(place))
    writer.run(seed, 1, _BOTH - 1)
    writer.do("idle")  # so that the truncation has a mark to lower
    writer.kill()
    if not ground.subject.files(place):
        raise NotAttested("the store keeps no files here that could be as they were for each kill")
    before = files(place)

    def commit(*inject: str) -> tuple[Sequence[Call], Sequence[str]]:
        lay_out(before, place)
        worker = ground.fork()
        worker.do("open", url, str(place))
        with traced(worker, *inject, content=False) as calls:
            worker.tell("run", seed, _BOTH, 1)
            said = worker.rest()
            worker.kill()  # before the tracer is told to leave, which it cannot while threads die
        worker.close()
        return calls, said

    calls, _ = commit()
    killed = False
    for (name, path), numbers in numbered(calls, (*WRITES, *SYNCS), place).items():
        for when in numbers:
            _, said = commit(f"{name}:signal=KILL:when={when}")
            killed = killed or "ran" not in said
            reader = ground.fork()
            found = reader.read(seed, _BOTH, url, place)
            reader.close()
            at = f"killed at {name}({Path(path).name}), in the middle of a batch for two logs"
            expect(found, last_of(said, "ack", _BOTH - 1), _BOTH, at)
    if not killed:
        raise NotAttested("a commit makes no call at which it could be killed")


def _kill_by_chance(ground: Ground, rounds: int, query: str = "") -> None:
    """Kills after a batch of each kind, and then in the middle of many."""
    rng = random.Random(f"{ground.seed} {query}")
    place = ground.quick("kill")
    url, seed = ground.subject.url(place, query), ground.seed
    history = History(seed)
    stores: tuple[str, ...] = ()
    least = most = 0
    for number in range(_KINDS + rounds):
        # Who reads what the last one left goes on writing, and is killed in turn.
        worker = ground.fork()
        found = worker.read(seed, most, url, place)
        step = expect(found, least, most, f"killed after step {least} was acknowledged")
        if stores and found.stores != stores:
            raise Broken("after a kill the logs have other store ids, as if they were new")
        stores = found.stores
        worker.do("open", url, str(place))
        if number < _KINDS:  # after a batch of each kind …
            worker.run(seed, step + 1, 1)
            least = most = step + 1
            worker.close()
            continue
        both = [n for n in range(step + 2, step + 2 + _KINDS) if len(history.step(n)) > 1]
        last, started = rng.choice(both), time.monotonic()
        worker.tell("run", seed, step + 1, _MANY)  # … and in the middle of one for two logs
        said = worker.until(f"begin {last}", "ran", "untyped")
        # It has begun, and says nothing before its end: any moment of it is as good.
        time.sleep(rng.random() * (time.monotonic() - started) / (last - step))
        worker.kill()
        said += worker.rest()  # what it said before it died counts, read or not
        if failed := [line for line in said if line.startswith(("failed", "untyped"))]:
            raise Broken(f"in the middle of many batches: {failed[0]}")
        least, most = last_of(said, "ack", step), last_of(said, "begin", step)
    found = ground.fork().read(seed, most, url, place)
    expect(found, least, most, f"killed after step {least} was acknowledged")


@rule(
    "KILL-02",
    "A process killed while it opens or makes a store leaves it as it was, and it opens again.",
    Mark.KILL_SAFE,
)
def killed_while_opening(ground: Ground) -> None:
    place, seed, steps = ground.quick("open"), ground.seed, 24
    url = ground.subject.url(place)
    writer = ground.fork()
    started = time.monotonic()
    writer.do("open", url, str(place))
    took = time.monotonic() - started
    writer.run(seed, 1, steps)
    writer.kill()
    for number in range(_KILLS):
        _kill_while_opening(ground, url, place, took * number / _KILLS)
        reader = ground.fork()
        found = reader.read(seed, steps, url, place)
        reader.close()
        expect(found, steps, steps, "killed while it opened the store")
        new = ground.quick("make")
        _kill_while_opening(ground, ground.subject.url(new), new, took * number / _KILLS)
        reader = ground.fork()
        found = reader.read(seed, 0, ground.subject.url(new), new)
        reader.close()
        expect(found, 0, 0, "killed while it made the store")


def _kill_while_opening(ground: Ground, url: str, place: Path, seconds: float) -> None:
    opener = ground.fork()
    opener.tell("open", url, str(place))
    opener.listen(seconds)
    opener.kill()
    opener.close()


@rule(
    "KILL-03",
    "What a store shows after a kill, and acknowledges then, is still there when the power fails, too.",
    Mark.POWER_SAFE,
)
def nothing_read_is_gone(ground: Ground) -> None:
    writer, place, _ = _written(ground)
    with traced(writer, content=False) as calls:
        writer.run(ground.seed, _BOTH, 1)
    writer.close()
    syncs = [
        (name, when)
        for (name, _), numbers in numbered(calls, SYNCS, place).items()
        for when in numbers
    ]
    killed = [_kill_read_lose_power(ground, f"{name}:signal=KILL:when={n}") for name, n in syncs]
    if not any(killed):
        raise NotAttested("a commit makes no sync at which it could be killed")


def _written(ground: Ground) -> tuple[Worker, Path, Sequence[Call]]:
    """A process that has written all steps before the one for two logs, where, and by which calls."""
    place = ground.quick("read")
    writer = ground.fork()
    with traced(writer) as calls:
        writer.do("open", ground.subject.url(place), str(place))
        if not ground.subject.files(place):
            raise NotAttested("the store keeps no files here whose loss could be tried")
        writer.run(ground.seed, 1, _BOTH - 1)
        writer.do("idle")
    return writer, place, calls


def _kill_read_lose_power(ground: Ground, kill: str) -> bool:
    """Kills a process when it is about to make something durable: a written batch, or what comes before it.
    The next one reads, and goes on with that batch if it is not there. Answers whether there was a kill."""
    writer, place, calls = _written(ground)
    seed, steps, url = ground.seed, _BOTH, ground.subject.url(place)
    with traced(writer, kill) as last_calls:
        writer.tell("run", seed, steps, 1)
        said = writer.rest()
        writer.kill()
    reader = ground.fork()
    with traced(reader) as reading:
        found = reader.read(seed, steps, url, place)
    expect(found, last_of(said, "ack", steps - 1), steps, "killed before a sync")
    with traced(reader) as writing:
        reader.do("open", url, str(place))
        reader.run(seed, found.step + 1, 1)
        reader.kill()
    replay = Replay(place).process(calls).more(last_calls).process(reading)
    read = replay.disk.note("anything after the store was read")
    written = replay.more(writing).disk.note("anything after the next batch")
    _lose_power(ground, place, read, found, f"the store then gave: {found}")
    went_on = msgspec.structs.replace(found, step=found.step + 1)
    _lose_power(ground, place, written, went_on, f"step {went_on.step} was acknowledged then")
    return "ran" not in said


def _lose_power(ground: Ground, place: Path, moment: Moment, found: Reading, then: str) -> None:
    """What was found at that moment is found on every disk that it may leave."""
    survey = Survey(ground, place, ground.seed, found.step)
    rng = random.Random(ground.seed)
    every = list(crashes([moment], rng))
    for crash in [*extremes([moment]), *rng.sample(every, min(len(every), 10))]:
        again = survey.found(crash.tree)
        if (again.outcome, again.step, again.stores) != (found.outcome, found.step, found.stores):
            raise Broken(
                f"a process was killed before a sync; {then}; after the power failed, too, it gives: {again} "
                f"({crash})"
            )
    survey.close()


@rule(
    "KILL-04",
    "When the server that holds the data is killed, all acknowledged batches are there afterwards, and "
    "the opening that lost it acknowledges nothing more.",
    Mark.KILL_SAFE,
)
def killed_server(ground: Ground) -> None:
    seed, step = ground.seed, 0
    url = ground.subject.url(ground.place)
    for _ in range(2):
        writer = ground.fork()
        writer.do("open", url, str(ground.place))
        if ground.subject.files(ground.place):
            raise NotApplicable("the data is in files, and held by no server that could be killed")
        writer.tell("run", seed, step + 1, _MANY)
        said = [writer.line() for _ in range(20)]
        if not ground.subject.kill_server():
            raise NotAttested("nobody has told the kit how to kill what holds the data")
        said += writer.until("ran", patience=60)
        least, most = last_of(said, "ack", step), last_of(said, "begin", step)
        if "untyped" in said[-2]:
            raise Broken(
                f"the server was killed, and a commit ended without a typed error: {said[-2]}"
            )
        require_poisoned(writer, seed, most)
        writer.close()
        reader = ground.fork()
        found = reader.read(seed, most, url, ground.place)
        reader.do("close")
        step = expect(found, least, most, f"the server was killed after step {least}")


@rule(
    "KILL-05",
    "With sync=os a kill takes as little as without it, where a store has that option.",
    Mark.KILL_SAFE,
)
def killed_while_writing_unsynced(ground: Ground) -> None:
    place = ground.quick("os")
    try:
        ground.subject.open(place, query="sync=os").close()
    except ConfigError as error:
        raise NotApplicable(f"the store has no such option: {error}") from error
    _kill_by_chance(ground, _ROUNDS, "sync=os")
