"""Nodes that find each other by real discovery, over the memory transport."""

from typing import Any, Unpack

from mosaik.machines import Counter
from mosaik.primitives.peer import SecretKey
from mosaik.tickets import Ticket
from tests.protocol.identity.validator import KIND
from tests.support.fakes import FAST
from tests.support.members import AnyGroup, Member, Members, Settings
from tests.support.probes import view_of

DISCOVERING = Settings(memory_links=True, directory=None, storage="memory", consensus=FAST)


async def add_node(
    members: Members, *bootstrap: Member | str, ticket: bytes = b"", **network: Any
) -> Member:
    """Add a member whose network dials only ``bootstrap``. It does not join the group yet."""
    addresses = [each if isinstance(each, str) else each.addresses[0] for each in bootstrap]
    network = {"identity": SecretKey.generate(), "bootstrap": addresses, **network}
    member = await members.add(DISCOVERING, network=network)
    if ticket:
        member.network.discovery().add_ticket(Ticket(KIND, ticket))
    return member


async def count_to_seven(
    members: Members, ticket: bytes = b"", **settings: Unpack[Settings]
) -> Member:
    """Start a sole voter that knows no other node, and count to 7."""
    member = await add_node(members, ticket=ticket)
    await member.start(settings)
    await member.group.execute(Counter.Increment(7))
    return member


def has_log(group: AnyGroup) -> bool:
    view = view_of(group)
    return view is not None and bool(view.cluster_id)
