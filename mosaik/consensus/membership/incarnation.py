"""How a life ends: lawfully, in one atomic write, and never as the same replica again.

A life may be ended only when nothing that this replica ever said can be missed: it gives up an attempt
that it has not accepted or that is provably dead, its history was dissolved, or it joined one and never
acknowledged anything (``docs/explanation/membership.md``).
"""

from __future__ import annotations

from mosaik.consensus.effects import ReadReady, Refused
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.log_summary import LogSummary
from mosaik.primitives.hard_state import ABANDONED_KEPT, LogId
from mosaik.primitives.membership import Replica, next_store_id

__all__ = ["end_incarnation", "retire"]


def end_incarnation(core: Core, into: bytes | None = None) -> None:
    """Erases this store and begins its next life, pristine.

    Args:
        into: where the history went, when it was dissolved.
    """
    if into is not None and core.cluster_id:
        core.abandoned[core.cluster_id] = into
        while len(core.abandoned) > ABANDONED_KEPT:
            del core.abandoned[next(iter(core.abandoned))]
    _erase(core, Replica(core.me.peer, core.me.store, core.me.incarnation + 1))


def retire(core: Core) -> None:
    """Becomes a new replica with a new store id: this store vouches for nothing it said before.

    Not the next life of the old one, which others would read as a proof that its attempt never founded.
    """
    store = next_store_id(core.me.store, core.rng.randbytes(16))
    _erase(core, Replica(core.me.peer, store, 0))


def _erase(core: Core, reborn: Replica) -> None:
    core.become_follower(None)
    core.me = reborn
    core.term = 0
    core.voted_for = None
    core.cluster_id = b""
    core.attempt = None
    core.summary = LogSummary()
    core.acked_positions = {}
    core.suspect = 0
    core.log.reset(LogId())
    core.commit = 0
    core.accepts = set()
    core.joiners = {}
    core.led = 0
    core.heard_append = False
    core.kind_checked = False
    core.departed = set()
    core.lost = False
    core.loss = None
    core.divergent = frozenset()
    core.dissolve_fetch = 0
    core.eligible_since = None
    # A random addition keeps those who gave up together from proposing together.
    core.quiet_until = core.now + core.rng.random() * core.parameters.election_timeout
    core.election_due = float("inf")
    core.effects.reset_machine = True
    # A read that was confirmed in this very step would be answered from a history to come.
    core.effects.results = [
        Refused(answer.token, None, "the history ended")
        if isinstance(answer, ReadReady)
        else answer
        for answer in core.effects.results
    ]
    core.mark_dirty()
    core.announce()
