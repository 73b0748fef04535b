"""Drives and inspects a member that runs one of the `releases`."""

from __future__ import annotations

from typing import Any

from mosaik.schema.spec import revision_of
from tests.groups.upgrades.support import Node, Nodes
from tests.support.probes import applier_of, replica_of
from tests.waiting import until


async def run(node: Node, statement: str, key: str | None = None) -> None:
    await node.group.execute(node.machine.__class__.run(statement), idempotency_key=key)


async def read(node: Node, expression: str) -> Any:
    return await node.group.query(node.machine.__class__.read(expression))


def revision(node: Node) -> int | None:
    return revision_of(applier_of(node.group).machine_spec)


async def lead(node: Node, nodes: Nodes) -> None:
    """Make a node the leader, once all that run are connected."""
    running = [each for each in nodes if not replica_of(each.group).has_ended]
    await until(lambda: all(len(list(it.group.bonds())) == len(running) - 1 for it in running))
    await run(node, "pass")
    if (leader := await node.group.when().leader_elected()) != node.peer:
        (other,) = (each for each in running if each.peer == leader)
        await other.group.transfer_leadership(node.peer)
    await run(node, "pass")


_OURS = ("calls_waiting", "calls_refused", "code_cannot_read")


async def problems(node: Node) -> dict[str, str]:
    found = (await node.group.inspect()).problems
    return {each.code: each.severity for each in found if each.code in _OURS}
