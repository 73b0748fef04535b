"""What a replica says of itself."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from mosaik.consensus.messages import ClientClass, Phase, Status
from mosaik.primitives.cursor import Cursor

if TYPE_CHECKING:
    from mosaik.consensus.core import Core

__all__ = ["GREETING", "status_of"]

#: The nonce of a question that anybody's status answers.
GREETING: Final = 1


def status_of(core: Core, *, asks: int = 0, echo: int = 0) -> Status:
    """A replica's status now.

    Args:
        asks: a nonce that the receiver shall send back in its own status.
        echo: such a nonce.
    """
    last = core.log.last_cursor
    if core.suspect:
        # The damaged tail was acknowledged once; claiming less would look like a rollback.
        last = Cursor(last.term, core.suspect)
    return Status(
        phase=_phase(core),
        term=core.term,
        last=last,
        founded=core.established,
        has_client=core.client_class is ClientClass.SOME,
        leader=core.leader,
        observer=core.parameters.observer,
        volatile=core.parameters.volatile,
        reluctance=core.parameters.reluctance,
        member=core.configuration.find(core.me) is not None,
        dissolved=tuple(core.dissolved.items()),
        lost=core.lost,
        asks=asks,
        echo=echo,
        quarantined=core.quarantine,
        damaged=core.log.last_index + 1 if core.suspect else 0,
        bootstrap_expect=core.parameters.bootstrap_expect,
        departed=tuple(sorted(core.departed)),
    )


def _phase(core: Core) -> Phase:
    if core.pristine:
        return Phase.PRISTINE
    # One that cannot be read any more was a founding: a newcomer that took it for an attempt would found
    # another history.
    if core.attempt is not None and not core.founded and not core.marks.damaged.founded:
        return Phase.ATTEMPT
    return Phase.MEMBER
