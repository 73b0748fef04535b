"""The database on three real processes, and its snapshots."""

import asyncio
import itertools
from pathlib import Path

import pytest
from observed import Observed
from replicated_sqlite import Result, Sql

from mosaik import Cursor
from mosaik.machines import ApplyContext
from mosaik.testing import Cluster, ClusterNode, assert_replicas_agree, assert_snapshot_equivalent

CREATE = Sql("CREATE TABLE notes (id INTEGER PRIMARY KEY, text TEXT)")
INSERT = Sql("INSERT INTO notes (text) VALUES (?)", ("hello",))
COUNT = Sql("SELECT count(*) FROM notes")


def take_calls(node: ClusterNode) -> list[str]:
    """Return the calls of a node's machine since this function was last called."""
    file = node.data_dir.with_suffix(".calls")
    calls = file.read_text().splitlines()
    file.write_text("")
    return calls


async def insert(cluster: Cluster, count: int) -> int:
    """Insert rows, wait until all running nodes have them, and return the last index."""
    leader = await cluster.leader()
    replies = await asyncio.gather(*(leader.execute(INSERT) for _ in range(count)))
    index = max(index for index, _ in replies)
    for node in cluster.nodes:
        if node.is_running:
            await node.wait_applied(index)
    return index


@pytest.mark.asyncio
@pytest.mark.mosaik(
    machine="observed:for_node", result_type=Result, snapshots={"entries": 20, "keep": 1}
)
async def test_killed_nodes_continue_without_replay(cluster: Cluster) -> None:
    async with cluster:
        await cluster.wait_online()
        await (await cluster.leader()).execute(CREATE)
        await insert(cluster, 30)

        await cluster.kill()
        for node in cluster.nodes:
            take_calls(node)
        await cluster.start()
        await cluster.wait_online()
        index = await insert(cluster, 1)
        for node in cluster.nodes:
            assert await node.query(COUNT) == Result([(31,)])
            assert take_calls(node) == [f"apply {index}"]

        # A node that misses pruned commands gets the database as a snapshot.
        leader = await cluster.leader()
        absent = next(node for node in cluster.nodes if node is not leader)
        await absent.kill()
        await insert(cluster, 200)
        await absent.start()
        await absent.wait_online()
        assert await absent.query(COUNT) == Result([(231,)])
        assert take_calls(absent)[0] == "restore"
        await assert_replicas_agree(cluster)


def test_snapshot_is_isolated_from_later_commands(tmp_path: Path) -> None:
    paths = (tmp_path / f"{number}.db" for number in itertools.count())
    commands = [CREATE, INSERT, INSERT, Sql("DELETE FROM notes WHERE id = 1"), Sql("nonsense")]
    assert_snapshot_equivalent(lambda: Observed(next(paths)), commands, [COUNT])


@pytest.mark.parametrize(
    "text",
    [
        "INSERT OR FAIL INTO notes VALUES (1, 'a'), (1, 'b')",
        "INSERT OR ROLLBACK INTO notes VALUES (1, 'a'), (1, 'b')",
        "INSERT INTO notes VALUES (1, random())",
        "CREATE TEMP TABLE scratch (id)",
        "DROP TABLE last_applied",
        "COMMIT",
        "SELECT ?",
        "SELECT 1; SELECT 2",
    ],
)
def test_failed_statement_changes_only_the_log_id(tmp_path: Path, text: str) -> None:
    database = Observed(tmp_path / "notes.db")
    database.apply(CREATE, ApplyContext(Cursor(1, 1), 0, b""))
    context = ApplyContext(Cursor(1, 2), 0, b"")
    assert database.apply(Sql(text), context).error
    assert database.last_applied() == context.log_id
    assert database.query(INSERT) == Result()
    assert database.query(COUNT) == Result([(0,)])
