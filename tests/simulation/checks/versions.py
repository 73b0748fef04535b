"""The safety properties of rolling upgrades, and the versions of the simulated application.

Version 2 adds `Map.Exchange` and version 3 adds `Map.Remove`. The checks read the records in the log
themselves, without the code under test.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

import msgspec

from mosaik.machines import Map
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.machine_record import MachineRecord
from mosaik.primitives.membership import Configuration
from mosaik.primitives.session_header import SessionOp, unwrap
from tests.simulation.checks.ledger import Ledger
from tests.simulation.checks.violation import Property

__all__ = [
    "NEWEST_VERSION",
    "check_activation",
    "check_commands",
    "check_outside_migration",
    "newest_record",
    "required_version",
    "version_in_force",
]

NEWEST_VERSION: Final = 3


def required_version(request: object) -> int:
    """Return the version of the simulated application that added a command or query."""
    return 3 if isinstance(request, Map.Remove) else 2 if isinstance(request, Map.Exchange) else 1


def newest_record(
    entries: Iterable[Entry[Any]], record: MachineRecord | None = None
) -> MachineRecord:
    """Return the record in force after these entries. ``record`` is the one in force before them."""
    record = record or MachineRecord()
    for entry in entries:
        if entry.kind in (EntryKind.BOOTSTRAPPED, EntryKind.VERSION) and entry.payload:
            found = msgspec.msgpack.decode(entry.payload, type=MachineRecord)
            record = found if found.version >= record.version else record
    return record


def version_in_force(ledger: Ledger) -> int:
    """Return the highest version that any cluster has committed."""
    versions = (newest_record(each.committed).version for each in ledger.clusters.values())
    return max(versions, default=1)


def check_activation(ledger: Ledger, entry: Entry[Any], configuration: Configuration) -> None:
    """Require that a leader appends a version only after every member has been started with it.

    A member may have been rolled back since, if the leader has yet to notice that its bond has ended.
    """
    version = newest_record([entry]).version
    ledger.counts["activations"] += 1
    for member in configuration.members:
        newest = ledger.newest_code.get(member.replica.peer, 1)
        ledger.require(
            newest >= version,
            Property.ALL_MEMBERS_UPGRADED,
            f"{entry} activates version {version}, but {member.replica} has only run {newest}",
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
        record = MachineRecord()
        for entry in cluster.committed:
            record = newest_record([entry], record)
            if entry.kind is not EntryKind.COMMAND:
                continue
            header, payload = unwrap(entry.payload)
            if header is None or header.op is SessionOp.COMMAND:
                command = decode(payload)
                ledger.require(
                    required_version(command) <= record.version,
                    Property.VERSION_IN_FORCE,
                    f"{command} is committed at index {entry.index}, in version {record.version}",
                )
