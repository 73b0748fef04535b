"""Durable and volatile groups: which replicas may bootstrap a group, and which may vote in it.

Theory of operation
-------------------
A volatile replica loses its log and its vote when its process ends. If it could vote beside durable replicas,
killing it would remove a vote permanently, and a commit could rest on copies that a restart erases. So a
group has one kind, chosen at bootstrap and stored in every configuration entry:

* A *durable* group is bootstrapped by durable replicas only. Volatile replicas join it as learners and are
  never promoted.
* A *volatile* group is bootstrapped by volatile replicas only, and only while no bonded durable replica
  waits to bootstrap. Any replica may vote in it. A durable one that joins is warned: its disk does not make
  the group durable.
"""

from mosaik.consensus.effects import EventKind
from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import Configuration, Member


def initial_voters(core: Core, candidates: list[Member]) -> list[Member]:
    """Return the uninitialized ``candidates`` with which this replica may bootstrap a group.

    A volatile replica gets none while a durable one is among them: it waits for the durable group.
    """
    durable = [member for member in candidates if not member.volatile]
    if not core.parameters.volatile:
        return durable
    return [] if durable else candidates


def can_vote(configuration: Configuration, member: Member) -> bool:
    """Return True if the kind of the group allows ``member`` to be a voter."""
    return not (member.volatile and configuration.durable)


def report_mismatch(core: Core) -> None:
    """Report, once per start, that this replica is a member of a group of the other kind."""
    if core.durability.checked or core.configuration.find(core.me) is None:
        return
    core.durability.checked = True
    if core.parameters.observer:
        return
    if core.configuration.durable and core.parameters.volatile:
        core.report(
            EventKind.NEVER_VOTES,
            "this replica keeps its log in memory and the group is durable, so it stays a learner; "
            "give it durable storage if it should vote",
        )
    elif not core.configuration.durable and not core.parameters.volatile:
        core.report(
            EventKind.VOLATILE_GROUP,
            "this replica has durable storage, but in-memory replicas bootstrapped the group and may vote in "
            "it, so acknowledged commands can be lost when they restart; to make the group durable, back up "
            "this log and restore it with `mosaik log restore --new-cluster`",
        )
