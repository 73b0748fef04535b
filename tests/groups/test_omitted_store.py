"""A node that has a data directory but was given no store says so, on every way to join a group.

The entry points are the subject, so most of these tests call them directly.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from mosaik import GroupKey, Network, Operator, blocking
from mosaik.blocking import loop
from mosaik.cli.cluster.status import _find_obstacle
from mosaik.collections import Dict
from mosaik.config import Config
from mosaik.machines import Counter, NoOp
from mosaik.services.server.handlers import report_status
from mosaik.services.server.operations import GetStatus
from mosaik.testing import Cluster
from tests.services.status.reports import codes, report_with
from tests.support.fakes import KEY
from tests.support.members import Members
from tests.support.probes import replica_of

WARNING = "no store is configured.*A later release will refuse"
Join = Callable[[Any, Any], Any]
#: Each takes a network and the `Dict` of the same API, and is on one line.
JOINS: dict[str, Join] = {
    "builder": lambda node, _: node.groups().with_key(KEY).with_state_machine(Counter()).join(),
    "configuration": lambda node, _: node.join(),
    "writer": lambda node, kind: kind.writer(node, "users", str, int, key=KEY),
    "reader": lambda node, kind: kind.reader(node, "users", str, int, key=KEY),
}
each_join = pytest.mark.parametrize("join", JOINS.values(), ids=JOINS.keys())


def config_in(directory: Path) -> Config:
    GroupKey.generate().write_file(directory / "group.key")
    text = 'network = {name = "test", data_dir = "data"}\ngroup.key_file = "group.key"\n'
    (directory / "mosaik.toml").write_text(text)
    return Config.load(directory / "mosaik.toml", environ={})


def assert_points_at(caught: pytest.WarningsRecorder, join: Join) -> None:
    lines = [(each.filename, each.lineno) for each in caught]
    assert lines == [(__file__, join.__code__.co_firstlineno)]


@pytest.fixture
def blocking_network(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[blocking.Network]:
    thread = loop.LoopThread()
    monkeypatch.setattr(loop, "_current", thread)
    with blocking.Network(config=config_in(tmp_path)) as network:
        yield network
    thread.stop()


@each_join
async def test_join_warns_at_the_callers_line_and_in_the_log(
    join: Join, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with Network(config=config_in(tmp_path)) as network:
        with pytest.warns(DeprecationWarning, match=WARNING) as caught:
            handle = join(network, Dict)
        await handle.close()
    assert_points_at(caught, join)
    assert caplog.text.count("no store is configured") == 1


@each_join
def test_blocking_join_warns_at_the_callers_line(
    join: Join, blocking_network: blocking.Network
) -> None:
    with pytest.warns(DeprecationWarning, match=WARNING) as caught:
        join(blocking_network, blocking.Dict).close()
    assert_points_at(caught, join)


async def test_warning_as_error_starts_no_group(tmp_path: Path) -> None:
    async with Network(config=config_in(tmp_path)) as network:
        with warnings.catch_warnings(action="error"), pytest.raises(DeprecationWarning):
            network.join()
        assert not network.groups()._active


@pytest.mark.parametrize("case", ["builder", "configuration", "no machine", "no directory"])
async def test_deliberate_log_in_memory_is_silent(
    members: Members, case: str, caplog: pytest.LogCaptureFixture
) -> None:
    member = await members.add(storage="memory" if case == "builder" else None)
    if case == "configuration":
        member.node.storage_url = "memory"
    if case == "no directory":
        member.node.data_dir = None
    with warnings.catch_warnings(action="error"):
        group = await member.start(machine=NoOp if case == "no machine" else Counter)
    assert codes(await group.inspect()) == []
    assert "no store" not in caplog.text


async def test_every_member_shows_the_problem_and_it_holds_up_nothing(members: Members) -> None:
    leader, *_ = await members.form(2, storage="memory")
    with pytest.warns(DeprecationWarning, match=WARNING):
        forgetful = await members.start(storage=None)
    for member in members:
        report = await report_with(
            member.group,
            lambda it: codes(it) == ["store_not_chosen"] and not _find_obstacle(it, 3, 0),
        )
        assert report.problems[0].peer == (None if member is forgetful else forgetful.peer.hex())
    as_from_0_15 = GetStatus(knows_notices=True, knows_ephemeral_store=True)
    for member in leader, forgetful:
        assert codes(await report_status(replica_of(member.group), as_from_0_15)) == []


async def test_problem_comes_after_those_that_need_attention(members: Members) -> None:
    """The readiness probe and the dashboard lead with the first problem."""
    with pytest.warns(DeprecationWarning, match=WARNING):
        leader, follower, _ = await members.form(3, storage=None)
    follower.node.crash()
    report = await report_with(leader.group, lambda it: "member_unreachable" in codes(it))
    assert codes(report)[0] != "store_not_chosen"
    assert "store_not_chosen" in codes(report)


@pytest.mark.slow
@pytest.mark.real_time
async def test_node_command_logs_the_warning_and_passes_a_wait(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, nodes=1, consensus={"bootstrap_delay": 0})
    (node,) = cluster.nodes
    del node.settings["storage"]
    async with cluster:
        await cluster.wait_online()
        async with Operator(cluster.network, bootstrap=cluster.addresses, key=cluster.key) as it:
            report = await it.status()
    assert "store_not_chosen" in codes(report)
    assert _find_obstacle(report, 1, 0) is None
    assert "A later release will refuse" in (tmp_path / "node-1.log").read_text()
