"""Which members should vote and which stay learners, so that losing one availability zone leaves a quorum.

Theory of operation
-------------------
A replica names its zone in its `Status`. Zones are not in the log, and no safety property depends on them:
this module only chooses among the changes that `reconfigure` may make. A member whose zone is unnamed or
unknown shares it with no other.

Voters are *spread over zones* if every zone has less than half of them. `ranked` orders the candidates so
that each prefix is as even as it can be: the first member of every zone, then the second, and so on. The
voters should be the longest prefix, up to ``max_voters``, that is spread over zones. That may leave places
empty: of four members in three zones, three vote. If no prefix is spread, all places are filled.

A vote moves only from voters that are not spread to ones that are. The learner is promoted first, so the
group is never short of a voter. `next_move` derives each step from the configuration, so any leader can
finish a move. Voters win ties against learners, so no step undoes another. The leader ranks first, so a
move never needs a transfer of leadership.
"""

from collections import Counter
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import Member, Role


def on_status(core: Core, peer: bytes, zone: str) -> None:
    """Record a peer's zone, and forget the zones of peers that are neither connected nor members."""
    core.zones.of_peer = {
        each: name
        for each, name in (core.zones.of_peer | {peer: zone}).items()
        if name and (each in core.peers or core.configuration.of_peer(each))
    }


def known(core: Core) -> dict[bytes, str]:
    """Return the last known zone of each node that has a zone, including this node."""
    own = {core.me.peer: core.parameters.zone} if core.parameters.zone else {}
    return core.zones.of_peer | own


def _zones_of(core: Core, members: Sequence[Member]) -> list[str | bytes]:
    zones = known(core)
    return [zones.get(member.replica.peer, member.replica.peer) for member in members]


def voters_of(core: Core) -> list[Member]:
    """Return the voters of the newest configuration."""
    return [member for member in core.configuration.members if member.role is Role.VOTER]


def _is_spread(core: Core, voters: Sequence[Member]) -> bool:
    return 2 * max(Counter(_zones_of(core, voters)).values()) < len(voters)


def ranked(core: Core, members: Sequence[Member]) -> list[Member]:
    """Return the members in the order in which they should get votes."""

    def preference(member: Member) -> tuple[bool, bool, bool, int]:
        is_learner = member.role is Role.LEARNER
        return is_learner, member.replica != core.leader_id, member.reluctance > 1, member.joined

    preferred = sorted(members, key=preference)
    seen = Counter[str | bytes]()
    place_in_zone: dict[Member, int] = {}
    for member, zone in zip(preferred, _zones_of(core, preferred), strict=True):
        place_in_zone[member] = seen[zone]
        seen[zone] += 1
    return sorted(preferred, key=lambda member: place_in_zone[member])


def _wanted(core: Core, voters: Sequence[Member], learners: Sequence[Member]) -> list[Member]:
    best = ranked(core, [*voters, *learners])[: core.settings.max_voters]
    prefixes = (best[:count] for count in range(len(best), 0, -1))
    return next((prefix for prefix in prefixes if _is_spread(core, prefix)), best)


def _first_learner(members: Sequence[Member]) -> Member | None:
    return next((member for member in members if member.role is Role.LEARNER), None)


def best_learner(core: Core, learners: Sequence[Member]) -> Member | None:
    """Return the learner whose vote would best spread the voters over the zones.

    Voters that have announced their shutdown are not counted.
    """
    staying = [each for each in voters_of(core) if each.replica not in core.departures.departed]
    return _first_learner(ranked(core, [*staying, *learners]))


def leaves_place_empty(core: Core, voters: Sequence[Member], learners: Sequence[Member]) -> bool:
    """Return True if none of these learners should get a vote, although ``max_voters`` would allow one.

    More voters can spread the votes worse. Of four voters in three zones, one zone has half of the votes.
    """
    wanted = _wanted(core, voters, learners)
    return len(wanted) < core.settings.max_voters and _first_learner(wanted) is None


def next_voter(core: Core, voters: Sequence[Member], learners: Sequence[Member]) -> Member | None:
    """Return the learner that should become a further voter beside these ``voters``, if any should."""
    if not learners or leaves_place_empty(core, voters, learners):
        return None
    return _first_learner(ranked(core, [*voters, *learners]))


def next_move(core: Core, voters: Sequence[Member], learners: Sequence[Member]) -> Member | None:
    """Return a learner to promote or a voter to remove, so that no zone keeps half of the votes or more.

    Return None if no change is needed, or if none would achieve that.
    """
    voters = ranked(core, voters)
    if len(voters) > core.settings.max_voters:
        return voters[-1]
    if _is_spread(core, voters):
        return None
    wanted = _wanted(core, voters, learners)
    if not _is_spread(core, wanted):
        return None
    return _first_learner(wanted) or voters[-1]


def promotions(core: Core, members: Sequence[Member]) -> Iterator[Member]:
    """Yield the learners that the leader would promote in turn, if these were the only members."""
    voters = [each for each in members if each.role is Role.VOTER]
    learners = [each for each in members if each.role is Role.LEARNER]
    while learners:
        has_room = len(voters) < core.settings.max_voters
        member = next_voter(core, voters, learners) if has_room else None
        member = member or next_move(core, voters, learners)
        if member is None:
            return
        if member.role is Role.VOTER:
            voters.remove(member)
        else:
            yield member
            learners.remove(member)
            voters.append(replace(member, role=Role.VOTER))
