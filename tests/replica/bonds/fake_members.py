"""Fills the catalog with peers that only claim to be members."""

import time

from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import PeerEntry, PeerVersion, SecretKey
from mosaik.primitives.ticket import Ticket
from tests.replica.bonds.bonding import GROUP
from tests.support.fakes import World


def publish_fake_members(
    world: World,
    size: int,
    *addresses: str,
    group: Digest = GROUP.group_id,
    tickets: tuple[Ticket, ...] = (),
) -> None:
    """Publish ``size`` entries with new identities that all list the group."""
    now = int(time.time() * 1000)
    for _ in range(size):
        secret = SecretKey.generate()
        entry = PeerEntry(
            network=world.network,
            version=PeerVersion(now, now),
            peer=secret.peer,
            addresses=addresses,
            groups=frozenset({group}),
            tickets=tickets,
        )
        world.put(entry.sign(secret))
