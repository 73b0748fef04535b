"""``mosaik log backup``: a closed store's logs in one file."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar, cast

import click

import mosaik
from mosaik.admin.backup import (
    BackupHeader,
    backup_path,
    stream_backup,
    truncate_header,
    write_backup,
)
from mosaik.admin.copy import LogHeader, intact_header, read_header, require_finished
from mosaik.cli.options import counted, data_dir_option, human_size, json_option
from mosaik.cli.output import Count, counting
from mosaik.errors import ConfigError, CorruptEntry
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.ids import short
from mosaik.storage.contract import GroupLog, Store
from mosaik.storage.offline import as_engine_store, open_offline
from mosaik.storage.store.maintenance import inspect_log, scan_inspected_log, survey_logs
from mosaik.storage.store.store import EngineStore

__all__ = ["backup"]

T = TypeVar("T")


@click.command()
@click.argument("url")
@click.argument("file", type=click.Path(path_type=Path))
@data_dir_option
@click.option(
    "--salvage", "cut", is_flag=True, help="Keep of a damaged log what stands before the damage."
)
@json_option
def backup(url: str, file: Path, data_dir: Path | None, cut: bool, as_json: bool) -> None:
    """Write all logs of the closed store at URL into FILE, which must not be there.

    In a directory the file gets a name of its own. It is readable by you alone, and whoever reads it
    reads every command. A running node makes one with `mosaik node backup`.

    With --salvage a log that nobody else has, and that is damaged, is kept up to there: what was acknowledged
    behind that is lost. `mosaik log restore --new-cluster` goes on with it.
    """
    with open_offline(url, data_dir=data_dir) as store:
        logs = (
            _before_damage(as_engine_store(store))
            if cut
            else [(read_header(each, log := store.log(each)), log) for each in store.logs()]
        )
        if not logs:
            raise ConfigError(f"{store.describe().url} holds no logs")
        require_finished([head for head, _ in logs], store.describe().url)
        total = sum(head.count for head, _ in logs)
        path = backup_path(file.absolute(), logs[0][0].identity.peer)
        with counting("backing up", total) as count:
            size = asyncio.run(_write(store, logs, path, count))
    if as_json:
        click.echo(json.dumps({"file": str(path), "bytes": size, "entries": total}, indent=2))
    else:
        click.echo(f"{path}: {total:,} entries in {counted(len(logs), 'log')}, {human_size(size)}")


def _before_damage(engine: EngineStore) -> list[tuple[LogHeader, GroupLog[Any]]]:
    """The logs, each up to where it is damaged; says what that is.

    Raises:
        CorruptEntry: a log has lost more than entries, or has nothing before its damage.
    """
    logs: list[tuple[LogHeader, GroupLog[Any]]] = []
    for group, _ in survey_logs(engine):
        look = inspect_log(engine, group)
        head, url = intact_header(look.log.identity, look.log), engine.describe().url
        findings = list(scan_inspected_log(look))
        if look.error is not None or (look.loss and not look.repair_end):
            # Its last entries may be ones that were truncated, and others acknowledged in their place.
            why = "; ".join(each.reason for each in findings if not each.first)
            raise CorruptEntry(0, f"nobody can tell how far this log counts: {why}", url=url)
        damaged, end = next((each.first for each in findings if each.first), 0), head.tail
        if 0 < damaged <= end.index:
            last = look.log.get(damaged - 1)
            end = (
                LogId(last.term, last.index, last.checksum)
                if last is not None
                else head.last_pruned
            )
        # The log may end before what its record names, too.
        head = truncate_header(head, end)
        for each in findings:
            click.echo(f"group {short(group)}: {each}", err=True)
        if damaged:
            if not head.count:
                raise CorruptEntry(damaged, "no entry stands before the damage", url=url)
            click.echo(f"group {short(group)} is cut behind entry {head.tail.index}", err=True)
        logs.append((head, look.log))
    return logs


async def _write(
    store: Store,
    logs: list[tuple[LogHeader, GroupLog[Any]]],
    path: Path,
    count: Count,
) -> int:
    head = BackupHeader(
        made_ms=time.time_ns() // 1_000_000,
        version=mosaik.__version__,
        url=store.describe().url,
        peer=logs[0][0].identity.peer,
        hot=False,
    )

    async def call(work: Callable[[], T]) -> T:
        # Nobody waits for this loop, so what blocks may be done on it.
        done = work()
        run: object = done
        if isinstance(run, list):  # of entries
            count(len(cast("list[object]", run)))
        return done

    return await write_backup(path, stream_backup(head, logs, call))
