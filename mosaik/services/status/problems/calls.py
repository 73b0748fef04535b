"""The status problems of single commands and queries that keep failing or are near a limit, on any member.

Commands run on the leader and queries on any member, so every member's status has them all. They are not
among the codes that a member reports of itself: the cause is in the application's code or data, so the member
is as fit to lead, or to be restarted, as any other.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from mosaik._util.text import format_some
from mosaik.protocol.reports.group import GroupReport, Problem
from mosaik.replica.lifecycle import RunningGroup
from mosaik.services.status.problems import members
from mosaik.services.status.problems.texts import describe
from mosaik.state_machine.protocol.call_health import MAX_REPORTS, TIME_REMEDY, CallReport

TEXTS: Final = {
    "call_near_limit": (
        "warning",
        "The {kind} `{method}` has used {used:.0%} of {limit}, and will fail beyond it. Calls that used "
        "over half: {count:,}, on {members}.",
        "{advice}",
    ),
    "call_failing": (
        "warning",
        "The {kind} `{method}` keeps failing, lately with {error}. Failures: {count:,}, on {members}.",
        "The log there has the error. {advice}",
    ),
}

MEANINGS: Final = {
    "call_near_limit": (
        "A command, query or backfill of a `Machine` has used over half of a limit three times on one "
        "member. It still works, but will fail at the limit. The problem ends ten minutes after the last "
        "such call."
    ),
    "call_failing": (
        "A command or query has failed three times on one member, in a row or each within ten minutes of "
        "the last. Every cause counts except `Rejected`, invalid arguments, and a size that the client "
        "refused to send. The problem ends ten minutes after the last failure."
    ),
}

_FEWER_ROWS: Final = f"{TIME_REMEDY}."
_SMALLER_CALLS: Final = "Send the data in several calls."

#: What each `LimitName` is, and its remedy.
_LIMITS: Final = {
    "time": ("the time limit", _FEWER_ROWS),
    "bytes": ("the limit on the bytes of a call", _SMALLER_CALLS),
    "values": ("the limit on the values in a call", _SMALLER_CALLS),
    "changes": (
        "the limit on the bytes of its changed rows, events and result",
        "Spread the work over several commands, and a large value over the rows of a Table.",
    ),
    "result": ("the limit on the bytes of a result", "Return the result in pages."),
}
#: A member with a later release may know more limits.
_OTHER_LIMIT: Final = ("a limit", "See that member's own status.")

_ADVICE_BY_ERROR: Final = {
    "TimeLimitExceeded": _FEWER_ROWS,
    "FrameTooLarge": "The call or its result is too large. Send or return the data in several calls.",
    "CodecError": "A value does not fit its type or cannot be encoded, or the changes are too large.",
}
_FIX: Final = "Deploy a fix or correct the data. To refuse a call on purpose, raise Rejected."


def _merge(
    reports: Mapping[str, Sequence[CallReport]],
) -> Iterator[Problem]:
    """Combine the members' reports on commands and queries into one problem for each method and limit."""
    merged: dict[tuple[str, str, str], dict[str, CallReport]] = {}
    for member, of_member in reports.items():
        for each in of_member:
            merged.setdefault((each.limit, each.kind, each.method), {})[member] = each
    for (limit, kind, method), by_member in sorted(merged.items())[: 2 * MAX_REPORTS]:
        worst = max(by_member.values(), key=lambda each: (each.used, each.count))
        values: dict[str, object] = {
            "kind": kind,
            "method": method,
            "count": sum(each.count for each in by_member.values()),
            "members": format_some(list(by_member)),
        }
        if limit:
            name, advice = _LIMITS.get(limit, _OTHER_LIMIT)
            yield describe(
                TEXTS, "call_near_limit", None, **values, used=worst.used, limit=name, advice=advice
            )
        else:
            advice = _ADVICE_BY_ERROR.get(worst.error, _FIX)
            yield describe(TEXTS, "call_failing", None, **values, error=worst.error, advice=advice)


def call_problems(running: RunningGroup, report: GroupReport) -> Iterator[Problem]:
    """Yield the problems of the calls on all members."""
    reports: dict[str, tuple[CallReport, ...]] = {}
    for member in report.members:
        if member.peer == report.peer:
            reports[members.member_label(member)] = report.calls
        elif (reply := running.mesh.statuses.recent(bytes.fromhex(member.peer))) is not None:
            reports[members.member_label(member)] = reply.calls
    yield from _merge(reports)
