"""FORK rules: a forked child does not harm its parent's open store."""

from __future__ import annotations

from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import RuleViolation
from mosaik.testing.storage.rule import Guarantee, rule
from mosaik.testing.storage.rulebook.kill import expect_step

#: The number of steps written in each phase: before the fork, while the child runs, and after it
#: exits.
_STEPS = 8


@rule(
    "FORK-01",
    (
        "A forked child can exit through normal interpreter shutdown without hanging or "
        "changing the parent's store. All acknowledged batches survive a later SIGKILL of "
        "the parent."
    ),
    Guarantee.KILL_SAFE,
)
def child_exits(context: RuleContext) -> None:
    directory, seed = context.make_fast_directory("fork"), context.seed
    url = context.backend.url(directory)
    writer = context.start_worker()
    writer.call("open", url, str(directory))
    writer.run(seed, 1, _STEPS)
    writer.call("fork")
    writer.run(seed, _STEPS + 1, _STEPS)
    if (reply := writer.call("leave")) != "left 0":
        raise RuleViolation(
            f"a forked child should exit with status 0, but it exited with {reply.split()[1]}"
        )
    writer.run(seed, 2 * _STEPS + 1, _STEPS)
    writer.kill()
    observed = context.start_worker().read(seed, 3 * _STEPS, url, directory)
    expect_step(
        observed, 3 * _STEPS, 3 * _STEPS, "after a forked child exited and its parent was killed"
    )
