"""The rule that decides whether a command may be voided. See the package for the theory."""

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from mosaik.primitives.membership import Member, Replica


class Evidence(NamedTuple):
    """What the leader knows about a replica that it has cleared in its term.

    Attributes:
        ceiling: The highest index that the replica can have applied. None while it is cleared.
        raised: The index at which it last raised, at its first attempt ever; or 0.
    """

    ceiling: int | None = None
    raised: int = 0


def blockers(
    index: int,
    members: Iterable[Member],
    voters: Collection[Replica],
    evidence: Mapping[Replica, Evidence],
    term_start: int,
) -> set[Replica]:
    """Return the replicas to wait for. The command at ``index`` may be voided if there are none.

    Args:
        members: The members of the configuration at ``index`` and of all later ones.
        voters: The current voters. A majority must have raised, or the fault may be a local one.
        term_start: The index of the first entry of the leader's term.
    """
    raised = {replica for replica, each in evidence.items() if each.raised == index}
    undecided: set[Replica] = set()
    for member in members:
        # A replica that has joined again is also listed with its earlier membership.
        uncleared = Evidence(term_start - 1 if member.joined < term_start else 0)
        ceiling = evidence.get(member.replica, uncleared).ceiling
        if (member.replica not in raised) if ceiling is None else ceiling >= index:
            undecided.add(member.replica)
    has_majority = len(raised.intersection(voters)) > len(voters) // 2
    return undecided if undecided or has_majority else set(voters) - raised
