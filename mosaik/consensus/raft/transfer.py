"""To whom a leader may hand over."""

from __future__ import annotations

from typing import Final

from mosaik.consensus.raft import leader as replication
from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import Replica, Role

__all__ = ["choose", "rested"]

#: A leader that nobody could succeed serves for so many election timeouts before it tries again: while it
#: hands over it takes no commands.
_REST: Final = 10


def rested(core: Core, heir: Replica) -> bool:
    """Whether it may be asked again, if it did not take office before."""
    failed = core.failed_heirs.get(heir, float("-inf"))
    return core.now >= failed + _REST * core.parameters.election_timeout


def choose(core: Core, peer: bytes | None = None) -> Replica | None:
    """The named voter, or the most advanced one: whoever failed at it last comes last, and the willing
    before the reluctant.

    Returns:
        None if nobody can be reached.
    """
    best: tuple[float, bool, int] | None = None
    chosen: Replica | None = None
    since = core.now - core.parameters.election_timeout
    for member in core.configuration.members:
        replica = member.replica
        progress = core.progress.get(replica)
        if member.role is not Role.VOTER or progress is None:
            continue
        if not replication.is_there(core, replica):
            continue
        if progress.heard < since or (peer is not None and replica.peer != peer):
            continue
        if peer is None and replica in core.removing and core.is_voter:
            continue  # it would have to hand over at once; but perhaps nobody else has a vote
        failed = core.failed_heirs.get(replica, float("-inf"))
        key = (-failed, member.reluctance <= 1, progress.match)
        if best is None or key > best:
            best, chosen = key, replica
    return chosen
