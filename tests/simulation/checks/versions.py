"""The safety properties of rolling upgrades, and the versions of the simulated application.

Version 2 adds `Map.Exchange` and version 3 adds `Map.Remove`. The checks read the specs in the log
themselves, without the code under test.
"""

from collections.abc import Iterable
from functools import reduce
from typing import Any, Final

import msgspec

from mosaik.machines import Map
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.primitives.membership import Configuration
from mosaik.primitives.session_header import SessionOp, unwrap
from tests.simulation.checks.ledger import Ledger
from tests.simulation.checks.release import Release, release_of
from tests.simulation.checks.violation import Property

__all__ = [
    "NEWEST_VERSION",
    "check_activation",
    "check_commands",
    "check_outside_migration",
    "newest_spec",
    "release_in_force",
    "required_version",
]

NEWEST_VERSION: Final = 3


def required_version(request: object) -> int:
    """Return the version of the simulated application that added a command or query."""
    return 3 if isinstance(request, Map.Remove) else 2 if isinstance(request, Map.Exchange) else 1


def newest_spec(entries: Iterable[Entry[Any]], spec: MachineSpec | None = None) -> MachineSpec:
    """Return the spec in force after these entries. ``spec`` is the one in force before them."""
    spec = spec or MachineSpec()
    for entry in entries:
        if entry.kind in (EntryKind.BOOTSTRAPPED, EntryKind.VERSION) and entry.payload:
            found = msgspec.msgpack.decode(entry.payload, type=MachineSpec)
            spec = found if found.version >= spec.version else spec
    return spec


def release_in_force(ledger: Ledger) -> Release:
    """Return the highest version and all additions that are in force in some cluster."""
    specs = (newest_spec(each.committed) for each in ledger.clusters.values())
    return reduce(Release.union, map(release_of, specs), Release())


def check_activation(
    ledger: Ledger, entry: Entry[Any], before: MachineSpec, configuration: Configuration
) -> None:
    """Require that a leader changes the schema only after every member has been started with the new one.

    A member may have been rolled back since, if the leader has yet to notice that its bond has ended.
    """
    old, new = release_of(before), release_of(newest_spec([entry]))
    if old == new:
        return  # It ends the hooks of a new cluster or a discarded migration, or only adds defaults.
    ledger.counts["activations" if new.version > old.version else "changes without a version"] += 1
    for member in configuration.members:
        started = ledger.releases[member.replica.peer]
        ledger.require(
            any(it.version >= new.version and it.additions == new.additions for it in started),
            Property.ALL_MEMBERS_UPGRADED,
            f"{entry} activates {new}, but {member.replica} has only run {sorted(map(str, started))}",
        )


def check_outside_migration(ledger: Ledger, cluster_id: bytes, index: int) -> None:
    """Require that a snapshot does not end with a part of a migration, which it would omit."""
    for entry in ledger.cluster(cluster_id).committed[index - 1 : index]:
        is_part = entry.kind is EntryKind.MIGRATION
        ledger.require(not is_part, Property.WHOLE_MIGRATION, f"a snapshot ends with {entry}")


def check_commands(ledger: Ledger) -> None:
    """Require that no committed command is newer than the version in force at its index."""
    decode = msgspec.msgpack.Decoder(Map(str, int).command_type).decode
    for cluster in ledger.clusters.values():
        spec = MachineSpec()
        for entry in cluster.committed:
            spec = newest_spec([entry], spec)
            if entry.kind is not EntryKind.COMMAND:
                continue
            header, payload = unwrap(entry.payload)
            if header is None or header.op is SessionOp.COMMAND:
                command = decode(payload)
                ledger.require(
                    required_version(command) <= spec.version,
                    Property.VERSION_IN_FORCE,
                    f"{command} is committed at index {entry.index}, in version {spec.version}",
                )
