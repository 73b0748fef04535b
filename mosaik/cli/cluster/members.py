"""``mosaik member`` and ``mosaik leader``: the membership and the leadership of a group."""

from __future__ import annotations

import click

from mosaik.cli.cluster.connection import with_operator
from mosaik.cli.options import json_option
from mosaik.cli.output import format_members, print_json, print_lines, print_result
from mosaik.operator.remote import Operator


@click.group()
def member() -> None:
    """List and remove the members of a running group.

    To add a member, start a node with the group's key.
    """


@member.command("list")
@with_operator
@json_option
async def list_members(operator: Operator, as_json: bool) -> None:
    """List the members. Unlike `mosaik status`, it succeeds without a quorum."""
    report = await operator.status()
    if as_json:
        print_json(report.members)
    else:
        print_lines(format_members(report))


@member.command()
@with_operator
@click.argument("peer")
@json_option
async def remove(operator: Operator, peer: str, as_json: bool) -> None:
    """Remove a member that has stopped.

    PEER is a unique prefix of its id, or its address. The removal is refused if the member is still
    running, or if the remaining voters would have no quorum.

    The member's data is not deleted. If it is started again, it joins as a learner.
    """
    removed = await operator.remove(peer)
    print_result({"removed": removed.hex()}, f"removed {removed.short}", as_json=as_json)


@click.group()
def leader() -> None:
    """Transfer the leadership of a running group."""


@leader.command()
@with_operator
@click.argument("peer", required=False)
@json_option
async def transfer(operator: Operator, peer: str | None, as_json: bool) -> None:
    """Make PEER the leader, or the most up-to-date other voter.

    PEER is a unique prefix of a voter's id, or its address. Commands that arrive meanwhile wait for
    the new leader.
    """
    new = await operator.transfer_leadership(peer)
    print_result({"leader": new.hex()}, f"the leader is {new.short}", as_json=as_json)
