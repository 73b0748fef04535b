"""The problems of the limits that fill up over time. `mosaik.services.status.limits` describes each."""

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import asdict

from mosaik.protocol.reports.group import Problem
from mosaik.protocol.reports.limits import LimitReport
from mosaik.services.status.limits import LIMITS, NEARLY_FULL, is_nearly_reached
from mosaik.services.status.problems.texts import describe

TEXTS: Final = {
    "quota_reached": (
        "critical",
        "The store has {size:,} bytes and its quota is {quota:,}, so it refuses to grow.",
        "Delete keys, or raise the quota: the default one with more memory, any with `mosaik kv quota`. "
        "Writes then continue by themselves.",
    ),
    "limit_nearly_reached": (
        "warning",
        "{subject} are at {used:,} of {limit:,} ({name}). Beyond that, {consequence}.",
        "{remedy}",
    ),
    "member_near_limit": (
        "warning",
        "The member {member} is near a limit of its connections, watches, open files or groups.",
        "Its own status names the limit and the remedy.",
    ),
}

MEANINGS: Final = {
    "quota_reached": "The `KeyValue` store has reached its quota, and refuses to grow.",
    "limit_nearly_reached": (
        f"{NEARLY_FULL:.0%} of a limit that fills up over time is used, such as the limit on timers, tasks, "
        "clients or open files. The message names the limit."
    ),
    "member_near_limit": "Another member reports `limit_nearly_reached` for a limit of its node.",
}


def limit_problems(limits: Iterable[LimitReport]) -> Iterator[Problem]:
    """Yield a problem for each of these limits that is nearly reached."""
    for each in filter(is_nearly_reached, limits):
        if each.name == "quota_bytes" and each.used >= each.limit:
            yield describe(TEXTS, "quota_reached", size=each.used, quota=each.limit)
            continue
        subject, consequence, remedy = LIMITS[each.name]
        texts = {"subject": subject, "consequence": consequence, "remedy": remedy}
        yield describe(TEXTS, "limit_nearly_reached", None, **texts, **asdict(each))
