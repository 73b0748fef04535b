"""Gathers the content of a failed crash test's report, from its timeline, its logs and its exception.

Secrets are masked here in all text from the application or the store, before that text is shortened. Times
become seconds since the cluster was created.
"""

import linecache
import re
import shlex
import time
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple, cast

from mosaik._system.shortage import with_causes
from mosaik.storage.url import is_memory_url
from mosaik.testing.checks.durability import AcknowledgedCommandLost
from mosaik.testing.linearizability import NotLinearizable
from mosaik.testing.report.logs import Record, first_errors
from mosaik.testing.report.masking import Mask, mask_for
from mosaik.testing.report.timeline import MAX_KEPT, Event, Outcome, RecordedCall, Timeline

#: The number of characters shown of a request or result, and of an error.
_MAX_VALUE: Final = 160
_MAX_ERROR: Final = 2000
#: How the errors of the storage framework say that data is gone.
_DATA_LOSS: Final = re.compile(r"rolled back|is corrupt|CorruptEntry")


class ShownCall(NamedTuple):
    """A recorded command or query, as the report shows it.

    The script of the HTML report relies on the order of the fields.
    """

    began: float
    ended: float
    outcome: Outcome
    text: str
    is_offending: bool


class Evidence(NamedTuple):
    """The content of a failed crash test's report. `errors` has each node's logged errors by its name."""

    setup: str
    failure: str
    errors: dict[str, list[str]]
    advice: list[str]
    events: list[Event]
    calls: list[ShownCall]
    duration: float


def gather(timeline: Timeline, error: BaseException) -> Evidence:
    """Return the content of the report for a test that failed with `error`. This reads the nodes' logs."""
    mask = mask_for(*(lane.settings for lane in timeline.lanes.values()))
    causes = _causes(error)
    records = {
        lane.name: first_errors(lane.log, lane.log_start) for lane in timeline.lanes.values()
    }
    events = [each._replace(time=each.time - timeline.began) for each in timeline.events]
    events += [
        Event(when.timestamp() - timeline.began_on_wall_clock, name, "mark", "error", "first error")
        for name, found in records.items()
        if found and (when := found[0].time)
    ]
    events.sort(key=lambda each: each.time)
    now = time.monotonic()
    offending = {call for cause in causes for call in _offending(list(timeline.calls), cause)}
    calls = [
        ShownCall(
            round(call.began - timeline.began, 5),
            round((call.ended or now) - timeline.began, 5),
            call.outcome,
            _describe_call(call, mask),
            call in offending,
        )
        for call in timeline.calls
    ]
    logged = [record for found in records.values() for record in found]
    stores = _setting(timeline, "storage", "url")
    machines = _setting(timeline, "group", "machine")
    return Evidence(
        setup=mask(f"Store: {', '.join(stores)}  Machine: {', '.join(machines)}"),
        failure=_shorten(mask(_describe_error(error)), _MAX_ERROR),
        errors={name: [_quote(each, mask) for each in found] for name, found in records.items()},
        advice=list(_advice(timeline, mask(stores[0]), causes, logged)),
        events=events,
        calls=calls,
        duration=now - timeline.began,
    )


def _setting(timeline: Timeline, section: str, name: str) -> list[str]:
    values = (
        str(lane.settings.get(section, {}).get(name, "default")) for lane in timeline.lanes.values()
    )
    return list(dict.fromkeys(value.removeprefix("switched+") for value in values))


def _causes(error: BaseException) -> list[BaseException]:
    """Return an exception and its causes. For an exception group, return its members and their causes."""
    if isinstance(error, BaseExceptionGroup):
        members = cast("BaseExceptionGroup[BaseException]", error).exceptions
        return [cause for member in members for cause in _causes(member)]
    return list(with_causes(error))


def _offending(calls: Sequence[RecordedCall], error: BaseException) -> list[RecordedCall]:
    """Return the recorded calls that `error` is about, so that the report can highlight them.

    These are the commands that were lost, the operations that are not linearizable, or the call that raised.
    """
    if isinstance(error, AcknowledgedCommandLost):
        return [call for call in calls if call.index in error.indexes]
    if isinstance(error, NotLinearizable):
        blocked = {(each.blocked.call, id(each.blocked.input)) for each in error.failures}
        return [call for call in calls if (call.operation_id, id(call.request)) in blocked]
    text = f"{type(error).__name__}: {error}"
    return [call for call in calls if call.outcome != "acknowledged" and call.result == text][-1:]


def _advice(
    timeline: Timeline, store: str, causes: Sequence[BaseException], logged: Sequence[Record]
) -> Iterator[str]:
    texts = [*map(_describe_error, causes), *(each.message for each in logged)]
    is_lost = any(isinstance(each, AcknowledgedCommandLost) for each in causes)
    kit = f"The conformance kit names the rule:\n  mosaik storage check {_kit_argument(store)}"
    if any("failed the self-test" in text for text in texts):
        yield f"The store breaks its contract. {kit}"
    elif (is_lost or any(map(_DATA_LOSS.search, texts))) and not is_memory_url(store):
        yield (
            "A store does not hold what was written to it. When write() returns, the whole batch "
            f"must be stored, even if close() is never called. {kit}"
        )
    elif _is_wrong_result(causes[0]) and not logged and _has_changed_leader(timeline):
        yield (
            "If the machine forgets commands after a restart or a new leader, look for state outside "
            "the machine's attributes, such as a global. It is neither replicated nor compared."
        )
    if MAX_KEPT in {len(timeline.events), len(timeline.calls)}:
        yield f"The timeline has only the last {MAX_KEPT:,} events and calls."


def _kit_argument(store: str) -> str:
    """Turn the first node's storage URL into a template for ``mosaik storage check``.

    That command needs a template because it creates stores of its own.
    """
    if "node-1" in store:
        return shlex.quote(store.replace("node-1", "{name}"))
    return shlex.quote(store.replace("://?", "://{dir}/store?"))


def _is_wrong_result(error: BaseException) -> bool:
    """Return True for the failure of a test's own `assert` or `pytest.raises`."""
    return type(error) is AssertionError or str(error).startswith("DID NOT RAISE")


def _has_changed_leader(timeline: Timeline) -> bool:
    return sum(event.state == "leader" for event in timeline.events) > 1


def _describe_error(error: BaseException) -> str:
    return "\n".join([f"{type(error).__name__}: {error}", *getattr(error, "__notes__", ())])


def _quote(record: Record, mask: Mask) -> str:
    text = f"{record.level}: {record.text}"
    if (line := record.origin) and (source := linecache.getline(line.file, line.number).strip()):
        text += f"\n  {line.file}:{line.number}: {source}"
    return _shorten(mask(text), _MAX_ERROR)


def _describe_call(call: RecordedCall, mask: Mask) -> str:
    reply = repr(call.result) if call.outcome == "acknowledged" else call.result.partition("\n")[0]
    request = repr(call.request) if call.client is None else f"{call.client}: {call.request!r}"
    entry = "" if call.index is None else f" (entry {call.index})"
    return " -> ".join(_shorten(mask(each), _MAX_VALUE) for each in (request, reply)) + entry


def _shorten(text: str, limit: int) -> str:
    """Shorten a text to about `limit` characters by cutting out its middle.

    The end is kept because a traceback ends with its exception.
    """
    return text if len(text) <= limit else f"{text[: limit // 2]} ... {text[-limit // 2 :]}"
