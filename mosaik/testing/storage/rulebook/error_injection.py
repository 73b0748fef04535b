"""Commits that meet an error of the system: prepared, struck, and looked at if the power then fails.

Engines put off some of their work until there is enough of it, such as writing a log back into a database. To
strike that, the commit comes behind a large one. Whichever of the two did it, a store that heard of the error
has to say so by the end of the second.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from mosaik.testing.storage.context import Ground
from mosaik.testing.storage.harness.crash_states import crashes, extremes, sample
from mosaik.testing.storage.harness.disk import Moment
from mosaik.testing.storage.harness.reopen import Survey
from mosaik.testing.storage.harness.replay import Replay
from mosaik.testing.storage.harness.strace import SYNCS, WRITES, Call, numbered, synchronous, traced
from mosaik.testing.storage.rule import Broken, NotApplicable, NotAttested
from mosaik.testing.storage.rulebook.kill import expect, last_of
from mosaik.testing.storage.worker.client import Worker
from mosaik.testing.storage.workload import Reading

__all__ = ["STEP", "Strike", "died_unheard", "lose_power", "read", "strikes"]

#: The step whose commit meets the error: it appends to one log, and truncates the other.
STEP: Final = 9
#: Disks that are tried after each fault.
_TRIED: Final = 12
#: Bytes of the large commit: more than engines put off.
_LARGE: Final = 5 << 20
#: Calls of a name on a file that are struck, beside the last.
_FIRST: Final = 2


class Strike(NamedTuple):
    """A commit that met an error.

    Attributes:
        worker: who made it, and is still there.
        said: what it said of it.
        place: where the store is.
        before, struck: the calls until then, and of the commit, which has no content behind a large one.
        fault: what was done, for people.
        unheard: see `Replay.more`.
    """

    worker: Worker
    said: str
    place: Path
    before: Sequence[Call]
    struck: Sequence[Call]
    fault: str
    unheard: Call | None = None

    @property
    def acknowledged(self) -> int:
        """The last step that was acknowledged."""
        return STEP - 1 if self.unheard else last_of([self.said], "ack", STEP - 1)

    def replay(self) -> Replay:
        """The disk after it."""
        replay = Replay(self.place).process(self.before).more(self.struck, self.unheard)
        replay.disk.acknowledged = self.acknowledged
        return replay


def _prepared(ground: Ground) -> tuple[Worker, Path, list[Call]]:
    """A store of its own, just before the step."""
    place = ground.quick("error")
    worker = ground.fork()
    with traced(worker) as calls:
        worker.do("open", ground.subject.url(place), str(place))
        if not ground.subject.files(place):
            raise NotApplicable(
                "the store keeps no files here for which the system could refuse a call"
            )
        worker.run(ground.seed, 1, STEP - 1)
        worker.do("idle")  # so that the truncation has a mark to lower
    return worker, place, calls


def _commit(ground: Ground, worker: Worker, *, large: bool) -> str:
    """Makes the step's commit, behind a large one if asked; answers what was said of it."""
    if large:
        worker.ask("fill", _LARGE)  # it may be this one that fails; the next one shows that
    worker.tell("run", ground.seed, STEP, 1)
    return worker.until("ran")[-2]


def _faults(ground: Ground, names: Sequence[str], error: str, *, large: bool) -> Iterator[str]:
    """Faults of the calls that the step's commit makes on the store's files: of each name and file the first
    ones and the last."""
    worker, place, _ = _prepared(ground)
    with traced(worker, content=False) as calls:
        _commit(ground, worker, large=large)
    worker.close()
    chances = numbered(calls, names, place)
    if not chances:
        raise NotAttested(f"a commit makes none of the calls {', '.join(names)}")
    for (name, _), numbers in chances.items():
        for when in sorted({*numbers[:_FIRST], numbers[-1]}):
            yield f"{name}:error={error}:when={when}"


def strikes(
    ground: Ground, names: Sequence[str], error: str, *, large: bool = False
) -> Iterator[Strike]:
    """A commit on a store of its own for each of the faults, one by one.

    Args:
        large: there is another commit before it, large enough to have the engine do what it puts off.

    Raises:
        NotApplicable: the store keeps no files here.
        NotAttested: a commit makes none of these calls, or cannot be watched.
    """
    for fault in _faults(ground, names, error, large=large):
        worker, place, before = _prepared(ground)
        with traced(worker, fault, content=not large) as struck:
            said = _commit(ground, worker, large=large)
        if not any(call.injected for call in struck):
            raise NotAttested(f"{fault} did not happen")
        yield Strike(worker, said, place, before, struck, fault)
        worker.close()


def died_unheard(ground: Ground) -> Strike:
    """A commit whose last sync failed, and killed the process before it could act on that: the kernel shows
    what was written, and holds it for clean."""
    worker, place, before = _prepared(ground)
    with traced(worker) as struck:
        worker.run(ground.seed, STEP, 1)
        worker.kill()
    at_once = synchronous(before)
    for call in reversed(struck):
        opened = call.descriptors
        if call.result < 0 or not (opened and Path(opened[0].path).is_relative_to(place)):
            continue
        waits = call.synchronous or opened[0][:2] in at_once
        if call.name in SYNCS or (call.name in WRITES and waits):
            fault = f"a {call} that failed and a kill in the same moment"
            return Strike(worker, f"ack {STEP}", place, before, struck, fault, call)
    raise NotAttested("a commit makes no sync that could be seen")


def read(ground: Ground, place: Path) -> Reading:
    """What another process finds in the store."""
    reader = ground.fork()
    found = reader.read(ground.seed, STEP + 1, ground.subject.url(place), place)
    reader.close()
    return found


def lose_power(
    ground: Ground, strike: Strike, moments: Sequence[Moment], shown: Reading, least: int
) -> None:
    """At some of these moments the power fails."""
    survey = Survey(ground, strike.place, ground.seed, STEP)
    rng = random.Random(ground.seed)
    every = [*extremes(moments), *crashes(moments, rng)]
    for crash in sample(every, _TRIED, rng):
        found = survey.found(crash.tree)
        when = f"after {strike.fault} and an opening that gave {shown}, {crash}"
        expect(found, least, STEP, when)
        if found.stores != shown.stores:
            raise Broken(f"{when}: the logs have other store ids, as if they were new")
    survey.close()
