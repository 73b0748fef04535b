"""A group with changing leaders runs random programs as Python does, or refuses them without a trace.

It runs in the simulator, so that a seed repeats a failure.
"""

from collections import Counter
from random import Random
from typing import Any, Final

import pytest

from mosaik import Rejected
from mosaik.errors import CommandFailed
from tests.coordination.cluster import Cluster, simulated
from tests.machines.machine.programs.steps import (
    Branch,
    Model,
    Program,
    describe_error,
    generate,
)
from tests.support.members import AnyGroup

_PROGRAMS_PER_LEADER: Final = 25


async def _online(group: AnyGroup) -> None:
    await group.when().online()


def _outcome_in_group(cluster: Cluster, rng: Random, program: Program, crash: bool) -> Any:
    """Return the result or the error. With `crash`, the leader fails while it has the command."""
    node = rng.choice(cluster.followers if crash else cluster.nodes)
    task = cluster.submit(node, Branch.run(program), timeout=30)
    if crash:
        leader = cluster.leader
        cluster.run_for(rng.uniform(0, 0.01))
        leader.crash()
        assert cluster.leader is not leader
        leader.start()
        cluster.run_until(lambda: leader.group is not None)
        cluster.run(leader, _online(cluster.group(leader)))
    cluster.run_until(task.done)
    return task.exception() or task.result()


def _outcome_in_model(model: Model, program: Program) -> Any:
    try:
        return model.run(program)
    except (Rejected, LookupError) as error:
        return error


def _require_same_state(cluster: Cluster, rng: Random, model: Model, program: Program) -> None:
    node = rng.choice(cluster.nodes)
    group = cluster.group(node)

    async def read() -> tuple[str, set[str]]:
        (await group.query(Branch.first_gauge())).level = -1  # A result belongs to the caller.
        state = await group.query(Branch.describe())
        return state, {each.key for each in await group.timers.list()}

    assert cluster.run(node, read()) == (model.describe(), model.timers), program


def compare(seed: int, count: int) -> Counter[str]:
    """Run programs in a group and in the model, and return how often they ended in each way."""
    rng, model, endings = Random(seed), Model(), Counter[str]()
    with simulated(Branch, seed=seed, snapshot_entries=40) as cluster:
        for number in range(1, count + 1):
            refusals = set[str]()
            program = generate(rng, refusals)
            actual = _outcome_in_group(cluster, rng, program, number % _PROGRAMS_PER_LEADER == 0)
            if isinstance(actual, CommandFailed) and any(
                it and it in str(actual) for it in refusals
            ):
                endings["refused"] += 1
            elif isinstance(expected := _outcome_in_model(model, program), LookupError):
                assert isinstance(actual, CommandFailed), program
                assert str(actual).startswith(describe_error(expected)), program
                endings["failed"] += 1
            elif isinstance(expected, Rejected):
                assert (type(actual), repr(actual.args)) == (Rejected, repr(expected.args)), program
                endings["rejected"] += 1
            else:
                assert actual == expected, program
                endings["returned"] += 1
            _require_same_state(cluster, rng, model, program)
    return endings


@pytest.mark.parametrize(
    ("seed", "count"), [(0, 60), *(pytest.param(it, 400, marks=pytest.mark.slow) for it in (1, 2))]
)
def test_random_programs_match_plain_python_or_are_refused_without_a_trace(
    seed: int, count: int
) -> None:
    endings = compare(seed, count)
    assert endings["returned"] > count / 2
    assert endings.keys() == {"returned", "rejected", "failed", "refused"}
