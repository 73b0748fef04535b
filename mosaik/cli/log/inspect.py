"""``mosaik log inspect``: whose logs a closed store holds, and how far they reach."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click
import msgspec

from mosaik.cli.options import data_dir_option, human_size, json_option
from mosaik.cli.output import field_lines, printable
from mosaik.errors import CorruptEntry
from mosaik.primitives.hard_state import LogId
from mosaik.storage.contract import LogIdentity
from mosaik.storage.offline import as_engine_store, open_offline
from mosaik.storage.registry import storage_size
from mosaik.storage.store.maintenance import InspectedLog, inspect_log, survey_logs
from mosaik.storage.store.store import EngineStore
from mosaik.storage.url import StorageURL

__all__ = ["LogReport", "Position", "StoreReport", "inspect", "report_on"]


class Position(msgspec.Struct, frozen=True):
    """A place in a log; the checksum stands for all that comes before it, too."""

    term: int
    index: int
    checksum: str

    @classmethod
    def of(cls, anchor: LogId) -> Position:
        return cls(anchor.term, anchor.index, f"{anchor.checksum:08x}")

    def __str__(self) -> str:
        if not self.index:
            return "none"
        return f"{self.index} (term {self.term}, checksum {self.checksum})"


class LogReport(msgspec.Struct, frozen=True, kw_only=True):
    """One log, as it lies there.

    Attributes:
        group, peer, key: whose it is, in hex; empty where that cannot be read.
        parts: what the group's id is made of besides the key.
        store, life: which replica of the node it is.
        history: the history that it belongs to; empty before there is one.
        term: the newest that the replica knows.
        vote: whom it voted for in that term, as ``peer/store.incarnation``.
        pruned: the last entry that was removed from the front.
        last: the last good entry.
        watermark: the last that is certain to have been acknowledged.
        entries: how many there are between the two.
        suspect: first and last index of a tail that is damaged beyond the watermark.
        quarantine: it takes no part: its copy was not finished, or it was rolled back.
        damage: what is wrong with it, as far as that shows without reading all of it.
    """

    group: str
    peer: str = ""
    key: str = ""
    components: Mapping[str, str] = {}
    store: str = ""
    incarnation: int = 0
    cluster_id: str = ""
    term: int = 0
    voted_for: str | None = None
    last_pruned: Position | None = None
    last: Position | None = None
    watermark: Position | None = None
    entries: int = 0
    suspect: tuple[int, int] | None = None
    quarantined: bool = False
    corruption: str = ""


class StoreReport(msgspec.Struct, frozen=True, kw_only=True):
    """A store.

    Attributes:
        url: where it is.
        bytes: what its files take on the disk.
        peer, store: the node it belongs to, and its id.
        engine, sync, capabilities, settings: what the backend says of itself.
        boot: under which start of the machine it was written, where it does not sync; else empty.
        logs: what it holds.
        damage: why it could not be opened; empty when it could.
    """

    url: str
    bytes: int
    peer: str = ""
    store: str = ""
    engine: str = ""
    sync: str = ""
    capabilities: tuple[str, ...] = ()
    settings: Mapping[str, str] = {}
    boot: str = ""
    logs: tuple[LogReport, ...] = ()
    corruption: str = ""

    @property
    def ok(self) -> bool:
        """Whether no damage shows, and all logs may be used."""
        return not self.corruption and not any(
            log.corruption or log.suspect or log.quarantined for log in self.logs
        )


@click.command()
@click.argument("url")
@data_dir_option
@json_option
def inspect(url: str, data_dir: Path | None, as_json: bool) -> None:
    """Show whose logs the closed store at URL holds.

    Reads the ends of the logs, and changes no entry, term or vote. Ends with status 1 where damage shows;
    `mosaik log verify` reads everything. The engine opens its files for writing, and after a kill brings them
    into order, as a node's start does.
    """
    report = report_on(url, data_dir)
    if as_json:
        click.echo(json.dumps(msgspec.to_builtins(report), indent=2))
    else:
        click.echo("\n".join(_store_lines(report)))
    if not report.ok:
        click.get_current_context().exit(1)


def report_on(url: str, data_dir: Path | None) -> StoreReport:
    """What a closed store holds, as far as it can be read.

    Raises:
        StorageUnavailable, StorageLocked, StorageFormatTooNew, ConfigError: it cannot be opened.
    """
    size = storage_size(url, data_dir=data_dir)
    try:
        with open_offline(url, data_dir=data_dir) as store:
            return _report(as_engine_store(store), size)
    except CorruptEntry as error:
        return StoreReport(url=str(StorageURL.parse(url)), bytes=size, corruption=error.reason)


def _report(store: EngineStore, size: int) -> StoreReport:
    described, record, header = store.describe(), store.record, store.header
    return StoreReport(
        url=described.url,
        bytes=size,
        peer=record.peer.hex(),
        store=record.store.hex(),
        engine=described.engine,
        sync=described.sync,
        capabilities=tuple(sorted(described.capabilities)),
        settings=described.settings,
        boot=header.boot.hex() if header is not None and any(header.boot) else "",
        logs=tuple(_log_report(store, group, found) for group, found in survey_logs(store)),
    )


def _log_report(
    store: EngineStore, group: bytes, identity: LogIdentity | CorruptEntry
) -> LogReport:
    if isinstance(identity, CorruptEntry):
        return LogReport(group=group.hex(), corruption=identity.reason)
    look = inspect_log(store, group)
    log, hard = look.log, look.log.hard_state
    return LogReport(
        group=group.hex(),
        peer=identity.peer.hex(),
        key=identity.key.hex(),
        components=identity.components,
        store=hard.store.hex(),
        incarnation=hard.incarnation,
        cluster_id=hard.cluster_id.hex(),
        term=hard.term,
        voted_for=str(hard.voted_for) if hard.voted_for is not None else None,
        last_pruned=Position.of(log.last_pruned),
        last=Position.of(log.last_id),
        watermark=Position.of(look.mark),
        entries=log.last_id.index - log.last_pruned.index,
        suspect=(log.suspect.start, log.suspect.end) if log.suspect else None,
        quarantined=hard.quarantine,
        corruption=_damage(look),
    )


def _damage(look: InspectedLog) -> str:
    if look.error is not None:
        return f"its end cannot be read: {look.error.reason}"
    good, acknowledged = look.log.last_id.index, look.mark.index
    if good < acknowledged:
        return f"it ends at {good}, and {acknowledged} entries were acknowledged"
    return look.loss


def _store_lines(report: StoreReport) -> list[str]:
    # A server's store has no files here.
    fields: list[tuple[str, Any]] = [("size", human_size(report.bytes))] if report.bytes else []
    if report.corruption:
        fields.append(("corruption", report.corruption))
    else:
        fields = [
            ("node", report.peer[:10]),
            ("store id", report.store),
            *fields,
            ("engine", report.engine),
            ("sync", report.sync),
            ("declares", ", ".join(report.capabilities) or "nothing"),
            ("settings", ", ".join(f"{name}={value}" for name, value in report.settings.items())),
        ]
        if report.boot:
            fields.append(("boot", report.boot))
        fields.append(("logs", len(report.logs)))
    lines = [report.url, *field_lines(fields)]
    for log in report.logs:
        lines += ["", f"group {log.group[:10]}", *field_lines(_log_fields(log))]
    return lines


def _log_fields(log: LogReport) -> list[tuple[str, Any]]:
    if not log.peer:
        return [("corruption", log.corruption)]
    fields: list[tuple[str, Any]] = [
        ("entries", _range(log)),
        ("pruned", log.last_pruned),
        ("last", log.last),
        ("watermark", log.watermark),
        ("term", log.term),
        ("vote", log.voted_for or "none in this term"),
        ("replica", f"{log.peer[:10]}/{log.store}.{log.incarnation}"),
        ("cluster_id", log.cluster_id[:10] or "none yet"),
        (
            "parts",
            ", ".join(f"{name}={printable(value)}" for name, value in log.components.items()),
        ),
    ]
    if log.quarantined:
        fields.append(("quarantine", "yes: it takes no part in anything"))
    if log.suspect:
        first, last = log.suspect
        fields.append(("suspect", f"{first} to {last}: damaged beyond the watermark"))
    if log.corruption:
        fields.append(("corruption", log.corruption))
    return fields


def _range(log: LogReport) -> str:
    if not log.entries or log.last_pruned is None or log.last is None:
        return "none"
    return f"{log.entries:,} ({log.last_pruned.index + 1} to {log.last.index})"
