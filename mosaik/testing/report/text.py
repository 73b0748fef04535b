"""The report as text: the errors of each node, and a short timeline."""

from bisect import bisect
from collections import Counter
from collections.abc import Iterator, Sequence
from textwrap import indent
from typing import Final

from mosaik.testing.report.evidence import Evidence, ShownCall
from mosaik.testing.report.timeline import Event

#: A long timeline is cut to this many rows from its start and its end.
_FIRST_ROWS: Final = 15
_LAST_ROWS: Final = 25
_MAX_OFFENDING: Final = 3
#: The same event on several nodes takes one row if it occurs within this many seconds.
_SIMULTANEOUS: Final = 0.1


def format_text(evidence: Evidence) -> str:
    """Return the report, without the paths of its files."""
    parts = [[evidence.setup], _errors(evidence), _timeline(evidence), _offending(evidence)]
    return "\n\n".join(filter(None, map("\n".join, [*parts, evidence.advice])))


def _errors(evidence: Evidence) -> Iterator[str]:
    nodes_by_text: dict[str, list[str]] = {}
    for node, errors in evidence.errors.items():
        nodes_by_text.setdefault("\n".join(errors).replace(node, ""), []).append(node)
    for nodes in nodes_by_text.values():  # Their errors differ only in their directories.
        text = "\n".join(evidence.errors[nodes[0]])
        ending = f":\n{indent(text, '  ')}" if text else " no unexpected error."
        yield f"{', '.join(nodes)} logged{ending}"


def _timeline(evidence: Evidence) -> list[str]:
    events = _merge([each for each in evidence.events if each.text])
    times = [each.time for each in events]
    calls_after: dict[int, list[ShownCall]] = {}
    for call in sorted(evidence.calls, key=lambda each: each.ended):
        calls_after.setdefault(bisect(times, call.ended) - 1, []).append(call)
    rows: list[str] = []
    for position, event in enumerate(events):
        rows.append(f"{event.time:8.2f}  {event.node}: {event.text}")
        if position in calls_after:
            rows.append(indent(_summarize(calls_after[position]), " " * 12))
    if (omitted := len(rows) - _FIRST_ROWS - _LAST_ROWS) > 1:
        rows[_FIRST_ROWS:-_LAST_ROWS] = [f"     ...  {omitted} more rows"]
    return ["Timeline, in seconds:", *rows, f"{evidence.duration:8.2f}  the test has failed"]


def _merge(events: Sequence[Event]) -> list[Event]:
    merged = list(events[:1])
    for event in events[1:]:
        last = merged[-1]
        is_same = event.text == last.text and event.time - last.time < _SIMULTANEOUS
        if is_same and event.node not in last.node.split(", "):
            merged[-1] = last._replace(node=f"{last.node}, {event.node}")
        else:
            merged.append(event)
    return merged


def _summarize(calls: Sequence[ShownCall]) -> str:
    """Summarize the calls between two events: the count of each outcome, and the first and the last call.

    Those two calls show whether a fault changed the results.
    """
    counts = Counter(call.outcome for call in calls)
    total = ", ".join(f"{count:,} {outcome}" for outcome, count in counts.items())
    if len(calls) == 1:
        return f"{total}: {calls[0].text}"
    return f"{total}: {calls[0].text}\n{'up to':>{len(total)}}: {calls[-1].text}"


def _offending(evidence: Evidence) -> Iterator[str]:
    calls = [call for call in evidence.calls if call.is_offending]
    if calls:
        yield f"Offending calls ({len(calls):,} of {len(evidence.calls):,}):"
    for call in calls[:_MAX_OFFENDING]:
        yield f"{call.began:8.2f}  {call.text}"
