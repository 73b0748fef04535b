"""The page on formats has the numbers and the fields that the code has."""

import re
from collections.abc import Mapping
from typing import Any, Final

from mosaik._util.secret_file import CREDENTIAL_MARK
from mosaik.admin.force_new import plan
from mosaik.cli.schema import file as schema_file
from mosaik.discovery import wire as discovery
from mosaik.machines.machine.evaluation.effects import CommandEffects
from mosaik.machines.machine.rows import store as rows
from mosaik.primitives import entry, hard_state, membership, peer, run, testimony
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.protocol.clients import wire as clients
from mosaik.protocol.operators.operator_protocol import OPERATOR_PROTOCOL
from mosaik.protocol.versions import SUPPORTED
from mosaik.replica.snapshots import contents, page_files
from mosaik.storage.adapter import packing
from mosaik.storage.backends.sql_tables.schema import REVISIONS
from mosaik.storage.backends.sqlite.database import REVISION as SQLITE_REVISION
from mosaik.storage.backup import format as backup
from mosaik.storage.backup.bucket.names import CONTINUOUS_FORMAT
from mosaik.storage.backup.bucket.run_format import RunHeader
from mosaik.storage.data_dir import manifest
from mosaik.storage.framework.format import metadata, watermark
from mosaik.storage.snapshots import format as snapshot
from mosaik.streams import wire as streams
from mosaik.transport import frames
from tests.docs.pages import DOCS

_PAGE: Final = (DOCS.parent / "design" / "formats.md").read_text("utf-8")
_NAMED_PROTOCOLS: Final = {
    "Discovery": discovery.PROTOCOL,
    "Clients": clients.PROTOCOL,
    "Operators": OPERATOR_PROTOCOL,
    "Streams": streams.PROTOCOL,
}


def table(heading: str) -> dict[str, str]:
    """Return the second column of the table with this first heading, by its first column."""
    (text,) = re.findall(rf"^\| {heading} \|.*\n.*\n((?:\|.*\n)+)", _PAGE, re.MULTILINE)
    return dict(re.findall(r"^\| (.*?) \| (.*?) \|", text.replace("`", ""), re.MULTILINE))


def as_text(numbers: Mapping[str, object]) -> dict[str, str]:
    return {name: str(number) for name, number in numbers.items()}


def test_page_has_the_number_of_each_stored_format() -> None:
    numbers = {
        "Store": metadata.FORMAT,
        "Log": hard_state.LOG_FORMAT,
        "Single entry": entry.SEAL_VERSION,
        "Run of entries": run.RUN_VERSION,
        "Packed store": packing._FORMAT,
        "SQLite schema": SQLITE_REVISION,
        "Server schema": REVISIONS[-1],
        "Watermark": watermark.FORMAT,
        "Manifest": manifest.FORMAT,
        "Snapshot file": snapshot.VERSION,
        "Snapshot layout": contents.LAYOUT,
        "Checkpoint": page_files._FORMAT,
        "Backup": backup.BACKUP_FORMAT,
        "Continuous backup": CONTINUOUS_FORMAT,
        "Recovery plan": plan._VERSION,
        "Schema file": schema_file.FORMAT,
        "Credential": CREDENTIAL_MARK.removeprefix("mosaik-credential-").removesuffix("."),
    }
    assert table("Format") == as_text(numbers)


def test_page_has_the_number_of_each_protocol() -> None:
    numbers = {
        "Transport": frames._VERSION,
        "Peer entry": peer._FORMAT,
        "Bonds": ", ".join(map(str, range(SUPPORTED.lowest, SUPPORTED.highest + 1))),
        **{title: name.rpartition("/")[2] for title, name in _NAMED_PROTOCOLS.items()},
    }
    assert table("Protocol") == as_text(numbers)
    assert [name for name in _NAMED_PROTOCOLS.values() if f"`{name}`" not in _PAGE] == []


def test_page_has_the_fields_of_each_record_in_their_order() -> None:
    records: list[Any] = [
        metadata.StoreMetadata,
        metadata.LogMetadata,
        hard_state.HardState,
        hard_state.LogId,
        hard_state.SnapshotRef,
        hard_state.SnapshotMetadata,
        membership.Replica,
        membership.Configuration,
        membership.Member,
        membership.GroupSettings,
        MachineSpec,
        testimony.Testimony,
        CommandEffects,
        backup.BackupHeader,
        backup.LogHeader,
        RunHeader,
    ]
    assert table("Record") == {
        each.__name__: ", ".join(getattr(each, "__struct_fields__", None) or each._fields)
        for each in records
    }


def test_page_has_the_numbers_of_entries_and_changes() -> None:
    assert table(r"Kind \| Number") == {kind.name: str(kind.value) for kind in entry.EntryKind}
    changes = table("Change")
    assert changes == as_text({name: getattr(rows, name) for name in changes})
