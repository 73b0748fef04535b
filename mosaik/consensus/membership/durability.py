"""Which replicas may create a group and vote in it, if some are durable and others volatile (in memory).

Theory of operation
-------------------
A volatile replica loses its log and its vote when its process ends. If it could vote beside durable replicas,
killing it would remove a vote permanently, and a commit could rest on copies that a restart erases. So a
group has one kind, chosen at bootstrap and stored in every configuration entry:

* A *durable group* is bootstrapped by durable replicas only. Volatile replicas join it as learners and are
  never promoted.
* A *volatile group* is bootstrapped by volatile replicas only, and only while no connected durable replica
  waits to bootstrap. Any replica may vote in it. Once every voter is durable, it survives a restart of all.
  It stays marked as volatile, because its fencing tokens count from the time of its bootstrap.
"""

from mosaik.consensus.effects import EventKind
from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import Configuration, Member, Role


def initial_voters(core: Core, candidates: list[Member]) -> list[Member]:
    """Return the ``candidates`` with which this replica may create a cluster, as its first voters.

    A durable replica gets only the durable candidates. A volatile replica gets none while a durable one is
    among them, because it waits to join the durable group.
    """
    durable = [member for member in candidates if not member.volatile]
    if not core.parameters.volatile:
        return durable
    return [] if durable else candidates


def can_vote(configuration: Configuration, member: Member) -> bool:
    """Return True if ``member`` may be a voter. In a durable group, a volatile member may not."""
    return not (member.volatile and configuration.durable)


def report_mismatch(core: Core) -> None:
    """Warn once if this replica is volatile in a durable group, or durable beside volatile voters."""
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
    elif not core.parameters.volatile and any(
        each.volatile and each.role is Role.VOTER for each in core.configuration.members
    ):
        core.report(
            EventKind.VOLATILE_GROUP,
            "this replica has durable storage, but some voters keep their logs in memory, so acknowledged "
            "commands can be lost when they restart together; give them a durable store, one at a time",
        )
