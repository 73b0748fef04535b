"""FORK: children of a process that has a store open."""

from __future__ import annotations

from mosaik.testing.storage.context import Ground
from mosaik.testing.storage.rule import Broken, Mark, rule
from mosaik.testing.storage.rulebook.kill import expect

__all__: list[str] = []

#: Steps that are written before a child is forked, and as many while it lives, and when it has ended.
_STEPS = 8


@rule(
    "FORK-01",
    "A forked child that ends as interpreters do comes to an end and changes nothing: after a SIGKILL of its "
    "parent all acknowledged batches are there.",
    Mark.KILL_SAFE,
)
def child_ends(ground: Ground) -> None:
    place, seed = ground.quick("fork"), ground.seed
    url = ground.subject.url(place)
    writer = ground.fork()
    writer.do("open", url, str(place))
    writer.run(seed, 1, _STEPS)
    writer.do("fork")
    writer.run(seed, _STEPS + 1, _STEPS)
    if (ended := writer.do("leave")) != "left 0":
        raise Broken(f"a forked child was to end with status 0; it {ended}")
    writer.run(seed, 2 * _STEPS + 1, _STEPS)
    writer.kill()
    found = ground.fork().read(seed, 3 * _STEPS, url, place)
    expect(found, 3 * _STEPS, 3 * _STEPS, "a forked child had ended, and its parent was killed")
