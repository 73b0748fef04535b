"""Whether what was acknowledged is where it was said to be, in every replica's log."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.session_header import SessionOp
from mosaik.testing.recorder import AcknowledgedCommand

__all__ = ["AcknowledgedCommandLost", "assert_nothing_lost"]

#: So many of those that are missing are written out.
_MAX_SHOWN: Final = 3
_CODEC: Final = Codec[Any](Any)


class AcknowledgedCommandLost(AssertionError):
    """Something that was acknowledged is not there, or is not what it was."""


def assert_nothing_lost(
    acknowledged: Iterable[AcknowledgedCommand], logs: Mapping[str, Sequence[Entry[Any]]]
) -> None:
    """Requires that each acknowledged command stands in every log at the index that was told, as it was.

    Args:
        acknowledged: what callers were told, as `Recorder.acknowledged` has it.
        logs: each replica's, by its name, as `read_log` reads them with the machine's ``command_type``. A
            replica that has not caught up lacks what it has not got: await `ClusterNode.reaches` first.

    Raises:
        AcknowledgedLost: one is missing, or is another command; or two were told the same index; or the logs
            of two replicas differ in what stands before the last of them. ValueError: there is nothing to
            compare.
    """
    commands = list(acknowledged)
    if not commands or not logs:
        raise ValueError("nothing was acknowledged, or no log was read: this would show nothing")
    problems = list(_find_duplicate_indexes(commands))
    for name, log in logs.items():
        problems += _find_missing(name, commands, log)
    problems += _find_divergence(logs, max(each.index for each in commands))
    if problems:
        raise AcknowledgedCommandLost("\n".join(problems))


def _find_duplicate_indexes(commands: Sequence[AcknowledgedCommand]) -> Iterable[str]:
    seen: dict[int, Any] = {}
    for each in commands:
        if each.index in seen:
            yield f"two callers were told index {each.index}: {seen[each.index]} and {each.command}"
        seen[each.index] = each.command


def _find_missing(
    name: str, commands: Sequence[AcknowledgedCommand], log: Sequence[Entry[Any]]
) -> Iterable[str]:
    by_index = {entry.index: entry for entry in log}
    missing = [
        each for each in commands if not _has_command(by_index.get(each.index), each.command)
    ]
    if missing:
        yield f"{name} lacks {len(missing)} of {len(commands)} acknowledged commands, such as"
    for each in missing[:_MAX_SHOWN]:
        entry = by_index.get(each.index)
        found = "nothing" if entry is None else _describe(entry)
        yield f"  {each.index}: {each.command}; found: {found}"


def _has_command(entry: Entry[Any] | None, command: Any) -> bool:
    if entry is None or not _is_command(entry):
        return False
    # Some values are not equal to what is decoded of them, such as NaN, objects of a class without `==`, or a
    # tuple where anything is allowed.
    found = entry.command
    return bool(found == command) or _CODEC.encode_canonical(found) == _CODEC.encode_canonical(
        command
    )


def _find_divergence(logs: Mapping[str, Sequence[Entry[Any]]], last: int) -> Iterable[str]:
    """Up to the last one that was acknowledged: behind it, a leader that was lost may have left others."""
    (first, one), *others = logs.items()
    for name, other in others:
        for left, right in zip(one, other, strict=False):
            if left.index > last:
                break
            if left.sealed != right.sealed:
                yield (
                    f"{first} and {name} part at entry {left.index}: {_describe(left)} and {_describe(right)}"
                )
                break


def _describe(entry: Entry[Any]) -> str:
    return str(entry.command if _is_command(entry) else entry)


def _is_command(entry: Entry[Any]) -> bool:
    """Not the beginning or the end of a session, which are entries of the same kind."""
    header = entry.session
    return entry.kind is EntryKind.COMMAND and (header is None or header.op is SessionOp.COMMAND)
