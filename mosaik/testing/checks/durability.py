"""Check that every acknowledged command is in every replica's log at the reported index."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.session_header import SessionOp
from mosaik.testing.recorder import AcknowledgedCommand

__all__ = ["AcknowledgedCommandLost", "assert_nothing_lost"]

#: The maximum number of missing commands listed per replica.
_MAX_SHOWN: Final = 3
_CODEC: Final = Codec[Any](Any)


class AcknowledgedCommandLost(AssertionError):
    """An acknowledged command is missing from a log, or a different command is at its index."""


def assert_nothing_lost(
    acknowledged: Iterable[AcknowledgedCommand], logs: Mapping[str, Sequence[Entry[Any]]]
) -> None:
    """Assert that every log holds each acknowledged command at the index reported to the client.

    Args:
        acknowledged: The acknowledged commands, usually `Recorder.acknowledged`.
        logs: Each replica's entries by name, from `Cluster.read_logs` or `read_log` with the
            machine's `command_type`. A lagging replica fails the check, so await
            `ClusterNode.wait_applied` before stopping the nodes.

    Raises:
        AcknowledgedCommandLost: A command is missing or was replaced, two commands were
            acknowledged with the same index, or two logs differ at or before the last acknowledged
            index.
        ValueError: `acknowledged` or `logs` is empty.
    """
    commands = list(acknowledged)
    if not commands or not logs:
        raise ValueError("nothing to check: no command was acknowledged, or no log was given")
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
            yield (
                f"two commands were acknowledged with index {each.index}: {seen[each.index]} "
                f"and {each.command}"
            )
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
        description = "nothing" if entry is None else _describe(entry)
        yield f"  {each.index}: {each.command}; found: {description}"


def _has_command(entry: Entry[Any] | None, command: Any) -> bool:
    if entry is None or not _is_command(entry):
        return False
    # Some values do not equal their decoded form: NaN, objects without `__eq__`, or a tuple in a
    # field of type `Any`. Fall back to comparing the canonical encodings.
    stored = entry.command
    return bool(stored == command) or _CODEC.encode_canonical(stored) == _CODEC.encode_canonical(
        command
    )


def _find_divergence(logs: Mapping[str, Sequence[Entry[Any]]], last: int) -> Iterable[str]:
    """Compare the logs up to index `last`. Later entries may be uncommitted ones of a deposed leader."""
    (first, one), *others = logs.items()
    for name, other in others:
        for left, right in zip(one, other, strict=False):
            if left.index > last:
                break
            if left.sealed != right.sealed:
                yield (
                    f"{first} and {name} diverge at entry {left.index}: {_describe(left)} "
                    f"and {_describe(right)}"
                )
                break


def _describe(entry: Entry[Any]) -> str:
    return str(entry.command if _is_command(entry) else entry)


def _is_command(entry: Entry[Any]) -> bool:
    """Return True for an application command. Session open and close entries have the same kind."""
    header = entry.session
    return entry.kind is EntryKind.COMMAND and (header is None or header.op is SessionOp.COMMAND)
