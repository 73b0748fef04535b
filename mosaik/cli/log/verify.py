"""``mosaik log verify``: every bad entry of a closed store, by name."""

from __future__ import annotations

import json
from pathlib import Path

import click
import msgspec

from mosaik.admin.copy import index_reporter
from mosaik.cli.options import QUARANTINED, data_dir_option, json_option
from mosaik.cli.output import counting
from mosaik.errors import CorruptEntry
from mosaik.primitives.ids import short
from mosaik.storage.offline import as_engine_store, open_offline
from mosaik.storage.store.maintenance import inspect_log, scan_inspected_log, survey_logs
from mosaik.storage.store.store import EngineStore
from mosaik.storage.store.verify import Finding
from mosaik.storage.url import StorageURL

__all__ = ["LogFindings", "StoreFindings", "find_all", "verify"]


class LogFindings(msgspec.Struct, frozen=True):
    """One log: its group's id in hex, how many entries were read, and what is wrong."""

    group: str
    entries: int
    findings: tuple[Finding, ...]


class StoreFindings(msgspec.Struct, frozen=True):
    """A store: its logs, and what is wrong with the store itself; empty when nothing is."""

    url: str
    ok: bool
    logs: tuple[LogFindings, ...] = ()
    corruption: str = ""


@click.command()
@click.argument("url")
@data_dir_option
@json_option
def verify(url: str, data_dir: Path | None, as_json: bool) -> None:
    """Read every entry of every log in the closed store at URL.

    Names every bad entry and then ends with status 1. Changes no entry, term or vote. The engine opens its
    files for writing, and after a kill brings them into order, as a node's start does.
    """
    found = find_all(url, data_dir)
    if as_json:
        click.echo(json.dumps(msgspec.to_builtins(found), indent=2))
    else:
        click.echo("\n".join(_lines(found)))
    if not found.ok:
        click.get_current_context().exit(1)


def find_all(url: str, data_dir: Path | None) -> StoreFindings:
    """All that is wrong with a closed store.

    Raises:
        StorageUnavailable, StorageLocked, StorageFormatTooNew, ConfigError: it cannot be opened.
    """
    shown = str(StorageURL.parse(url))  # without a password
    try:
        with open_offline(url, data_dir=data_dir) as store:
            engine = as_engine_store(store)
            logs = [
                LogFindings(group.hex(), 0, (Finding(0, 0, found.reason),))
                if isinstance(found, CorruptEntry)
                else _verified(engine, group)
                for group, found in survey_logs(engine)
            ]
    except CorruptEntry as error:
        return StoreFindings(shown, False, corruption=str(error))
    return StoreFindings(shown, not any(log.findings for log in logs), tuple(logs))


def _verified(store: EngineStore, group: bytes) -> LogFindings:
    look = inspect_log(store, group)
    start = look.log.last_pruned.index
    total = max(look.log.last_id.index, look.mark.index) - start
    with counting(f"verifying {short(group)}", total) as count:
        findings = tuple(scan_inspected_log(look, index_reporter(start, count)))
    if look.log.hard_state.quarantine:
        findings = (Finding(0, 0, QUARANTINED), *findings)
    return LogFindings(group.hex(), total, findings)


def _lines(found: StoreFindings) -> list[str]:
    if found.corruption:
        return [f"{found.url}: {found.corruption}"]
    lines: list[str] = []
    for log in found.logs:
        name = f"group {log.group[:10]}"
        lines += [f"{name}: {finding}" for finding in log.findings]
        if not log.findings:
            lines.append(f"{name}: {log.entries:,} entries, all of them good")
    return lines or [f"{found.url}: the store holds no logs"]
