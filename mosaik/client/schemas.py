"""The comparison of a client's machine with that of a member."""

from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from mosaik.errors import GroupMismatch
from mosaik.groups.clients.wire import Welcome
from mosaik.primitives.machine_record import describe_difference
from mosaik.schema.calls.adapter import Adapter, Calls
from mosaik.schema.calls.compare import compare_calls
from mosaik.schema.calls.defaults import added_paths, call_defaults
from mosaik.schema.change import describe_refusals
from mosaik.state_machine.protocol.state_machine import StateMachine, internals_of
from mosaik.state_machine.values.unknown import literals_digest


class Differences(NamedTuple):
    """How a member's code differs from the client's. An adapter is None if it would do nothing."""

    commands: Adapter | None = None
    queries: Adapter | None = None
    may_have_new_literals: bool = False


def compare_with_member(
    address: str, welcome: Welcome, machine: StateMachine[Any, Any, Any]
) -> Differences:
    """Raise `GroupMismatch` unless the commands are equal or, for a `Machine`, one side extends the other."""
    internals, version = internals_of(machine), min(welcome.version, machine.version)
    ours, theirs, declared = internals.schema(version), welcome.schema, welcome.declared
    commands, queries = internals.commands, internals.queries
    if ours != theirs and (
        commands is None
        or not _is_compatible(commands, version, theirs, declared.optional if declared else ())
    ):
        difference = describe_difference(ours.items(), theirs.items(), f"at {address}")
        if commands is None:
            raise GroupMismatch.at(version, difference)
        raise GroupMismatch(
            f"the commands of {commands.machine} differ by more than additions: {difference}. Give "
            "the client the members' code. `mosaik schema check` says what a change needs"
        )
    has_other_literals = declared and declared.literals != literals_digest(machine.result_type)
    return Differences(
        commands and commands.adapter(version, theirs),
        queries.adapter(version, declared.queries) if queries and declared else None,
        bool(has_other_literals) or welcome.version > machine.version,
    )


def _is_compatible(
    commands: Calls, version: int, theirs: Mapping[str, str], their_optional: Collection[str]
) -> bool:
    commands = commands.tagged_like(version, theirs)
    name, ours = commands.machine, commands.schema(version)
    our_optional = call_defaults(commands.union, version, added_paths(theirs, ours))
    return not (
        describe_refusals(
            compare_calls(name, ours, theirs, their_optional, version, is_client=True)
        )
        and describe_refusals(
            compare_calls(name, theirs, ours, our_optional, version, is_client=True)
        )
    )
