"""FORK: children of a process that has a store open."""

from __future__ import annotations

from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import RuleViolation
from mosaik.testing.storage.rule import Guarantee, rule
from mosaik.testing.storage.rulebook.kill import expect_step

__all__: list[str] = []

#: Steps that are written before a child is forked, and as many while it lives, and when it has ended.
_STEPS = 8


@rule(
    "FORK-01",
    "A forked child that ends as interpreters do comes to an end and changes nothing: after a SIGKILL of its "
    "parent all acknowledged batches are there.",
    Guarantee.KILL_SAFE,
)
def child_ends(context: RuleContext) -> None:
    directory, seed = context.make_fast_directory("fork"), context.seed
    url = context.backend.url(directory)
    writer = context.start_worker()
    writer.call("open", url, str(directory))
    writer.run(seed, 1, _STEPS)
    writer.call("fork")
    writer.run(seed, _STEPS + 1, _STEPS)
    if (ended := writer.call("leave")) != "left 0":
        raise RuleViolation(f"a forked child was to end with status 0; it {ended}")
    writer.run(seed, 2 * _STEPS + 1, _STEPS)
    writer.kill()
    observed = context.start_worker().read(seed, 3 * _STEPS, url, directory)
    expect_step(
        observed, 3 * _STEPS, 3 * _STEPS, "a forked child had ended, and its parent was killed"
    )
