"""Detect a `StateMachine` whose commands have a `Since` mark above its ``version``.

Nothing would keep a command that uses such an addition from members that cannot decode it. And once the
author raises the version, a replay would skip that command, although it was acknowledged.
"""

from collections.abc import Callable
from typing import Any

from mosaik.encoding.schema import versions_of
from mosaik.errors import CodecError
from mosaik.state_machine.protocol.internals import internals_of
from mosaik.state_machine.protocol.state_machine import StateMachine


def describe_forgotten_version(machine: StateMachine[Any, Any, Any]) -> str:
    """Return the mistake and its remedy, or "" if the machine's version covers all its commands."""
    # A `Machine` refuses this itself. The signature of a built-in machine covers its types.
    if type(machine).signature.__module__.startswith("mosaik."):
        return ""
    if (newest := versions_of(machine.command_type)[-1]) <= machine.version:
        return ""
    return (
        f"the commands of {type(machine).__name__} have a mark Since({newest}), but its version is "
        f"{machine.version}. Set `version = {newest}` in the body of the class. If the log already has "
        "commands that use the addition, first take a snapshot on every member, or a replay skips them"
    )


def with_version_check(
    machine: StateMachine[Any, Any, Any], check: Callable[[Any], None] | None
) -> Callable[[Any], None] | None:
    """Extend a ``check`` of new commands, so that it raises `CodecError` for one above the machine's version.

    The join is not refused instead, because the log may already hold such commands, and must still open.
    """
    if not (forgotten := describe_forgotten_version(machine)):
        return check
    required_version = internals_of(machine).required_version

    def extended(command: object) -> None:
        if required_version(command) > machine.version:
            raise CodecError(forgotten)
        if check is not None:
            check(command)

    return extended
