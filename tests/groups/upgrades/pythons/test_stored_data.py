"""What a group has written under one version of Python opens under the other."""

from contextlib import AsyncExitStack

import pytest

from bench.commits import install, install_tree
from mosaik.cli import main
from mosaik.machines import Map
from mosaik.testing import ProcessEnded
from tests.golden.previous_release.client import TIMEOUT
from tests.golden.previous_release.deployment import log_of
from tests.golden.previous_release.mixed_group import lead, operator_of
from tests.golden.previous_release.releases import COMMITS, require_previous
from tests.groups.upgrades.pythons.interpreters import cluster_of, move, python_of, runtime
from tests.groups.upgrades.pythons.machines import Access, Chat, Mode, Post, Reaction
from tests.platforms import needs_posix

pytestmark = [pytest.mark.slow, pytest.mark.real_time, pytest.mark.timeout(600), needs_posix("sh")]
POST = Post(Reaction.UNICODE_17, Access.ALL, Mode.BOTH)


@pytest.fixture(scope="module")
def runtimes(tmp_path_factory):
    """mosaik 0.17 on Python 3.14, and this code on 3.14 and on 3.15."""
    require_previous()
    directory = tmp_path_factory.mktemp("pythons")
    older, newer = (python_of(it, directory / it) for it in ("3.14", "3.15"))
    released = runtime(directory / "released", older, install(directory, COMMITS["0.17"]))
    built = install_tree(directory / "built")  # The new environment lacks its entry points.
    return released, runtime(directory / "older", older), runtime(directory / "newer", newer, built)


@pytest.fixture
async def new_cluster(tmp_path):
    async with AsyncExitStack() as stack:

        def make(machine, nodes):
            cluster = cluster_of(tmp_path, machine, nodes)
            stack.push_async_callback(cluster.kill)
            return cluster

        yield make


async def test_machine_finds_its_rows_on_either_python(runtimes, new_cluster):
    released, older, newer = runtimes
    first, second = cluster = new_cluster("Chat", 2)
    await move(cluster, released)
    await first.execute(Chat.post(0, POST), timeout=TIMEOUT)
    # At first the other member still runs 0.17.
    for count, (node, to) in enumerate([(first, newer), (second, older)], 2):
        await move([node], to)
        await lead(cluster, node)
        assert (await node.execute(Chat.post(count, POST), timeout=TIMEOUT)).result == POST
        for each in cluster:
            tallies = await each.query(Chat.tallies(Access.ALL, Mode.BOTH), timeout=TIMEOUT)
            assert tallies == [count, count, count, 4]
    for node in cluster:
        assert await node.query(Chat.listed(), timeout=TIMEOUT) == [POST] * 3


async def test_map_with_new_emoji_keeps_the_group_that_it_had(runtimes, new_cluster):
    released, _, newer = runtimes
    (node,) = cluster = new_cluster("reactions", 1)
    await move(cluster, released)
    await node.execute(Map.Insert("ada", None), timeout=TIMEOUT)
    await move(cluster, newer)
    assert await node.query(Map.Size(), timeout=TIMEOUT) == 1


async def test_map_with_negative_flag_refuses_to_start_empty_and_rebind_keeps_it(
    runtimes, new_cluster, tmp_path
):
    released, older, newer = runtimes
    (node,) = cluster = new_cluster("permissions", 1)
    await move(cluster, released)
    await node.execute(Map.Insert(Access.ALL, Mode.BOTH), timeout=TIMEOUT)
    async with operator_of(cluster) as operator:
        await operator.snapshot(node.address)
    await node.execute(Map.Insert(Access.NOT_READ, Mode.ONE), timeout=TIMEOUT)

    with pytest.raises(ProcessEnded):
        await move(cluster, older)
    assert "run `mosaik log rebind" in log_of(node)
    assert main(["log", "rebind", "--config", str(tmp_path / "node-1.toml")]) == 0

    for to in newer, older:
        await move(cluster, to)
        for key, value in (Access.ALL, Mode.BOTH), (Access.NOT_READ, Mode.ONE):
            exchanged = await node.execute(Map.Exchange(key, value, value), timeout=TIMEOUT)
            assert exchanged.result is True
        assert await node.query(Map.Size(), timeout=TIMEOUT) == 2
