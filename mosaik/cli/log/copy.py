"""``mosaik log copy``: a closed store in another place, on any backend, and the proof that it is the same."""

from __future__ import annotations

import json
from contextlib import closing
from pathlib import Path

import click

from mosaik.admin.copy import (
    LogHeader,
    activate_logs,
    begin_log,
    copy_log,
    read_header,
    require_empty,
    require_equal,
    require_finished,
)
from mosaik.cli.options import counted, data_dir_option, json_option, require_durable, unfinished
from mosaik.cli.output import counting
from mosaik.errors import ConfigError
from mosaik.storage.contract import Store
from mosaik.storage.offline import as_engine_store, open_offline, require_file_owner
from mosaik.storage.registry import open_storage

__all__ = ["copy"]


@click.command()
@click.argument("source")
@click.argument("target")
@data_dir_option
@json_option
def copy(source: str, target: str, data_dir: Path | None, as_json: bool) -> None:
    """Copy the closed store at SOURCE to TARGET, which must not hold logs.

    The two may be on different backends. Afterwards both are read and compared, entry by entry. The copy
    is the same replica in another place: let only one of the two run, and remove the other.
    """
    with open_offline(source, data_dir=data_dir) as old:
        if data_dir is None and _is_noted_elsewhere(old):
            raise ConfigError(
                f"name the node's data directory, too, by --data-dir: it knows what was acknowledged of "
                f"{old.describe().url}, and an old state of that must not pass for the newest"
            )
        heads = _heads(old)
        total = sum(head.count for head in heads)
        url = _fill(old, heads, target, data_dir, total)
        # Opened anew: what is compared is what the next opening finds.
        with (
            unfinished(url),
            closing(open_storage(target, peer=_owner(heads), data_dir=data_dir)) as new,
            counting("comparing", total) as count,
        ):
            for head in heads:
                require_equal(old, new, head.identity, count)
            activate_logs(new, heads)
        from_ = old.describe().url
    if as_json:
        groups = {head.identity.group.hex(): head.count for head in heads}
        click.echo(json.dumps({"from": from_, "to": url, "entries": groups}, indent=2))
        return
    click.echo(
        f"{from_} -> {url}: {total:,} entries in {counted(len(heads), 'log')}, read back and equal"
    )
    click.echo("Both are the same replica now. Run only one of them, and remove the other.")


def _is_noted_elsewhere(store: Store) -> bool:
    """Whether nothing beside the store says what of it was acknowledged, as with one on a server."""
    try:
        return as_engine_store(store).header is None
    except ConfigError:
        return False  # a backend of another kind keeps its own notes


def _heads(store: Store) -> list[LogHeader]:
    """The heads of all logs: what cannot be copied is found before anything is made."""
    heads = [read_header(each, store.log(each)) for each in store.logs()]
    if not heads:
        raise ConfigError(f"{store.describe().url} holds no logs, so there is nothing to copy")
    require_finished(heads, store.describe().url)
    return heads


def _owner(heads: list[LogHeader]) -> bytes:
    return heads[0].identity.peer


def _fill(
    old: Store,
    heads: list[LogHeader],
    target: str,
    data_dir: Path | None,
    total: int,
) -> str:
    """Copies the logs, which stay quarantined; the destination's URL."""
    require_file_owner(target, data_dir=data_dir)
    with closing(open_storage(target, peer=_owner(heads), data_dir=data_dir)) as new:
        url = new.describe().url
        if new.key == old.key:
            raise ConfigError(f"{url} is the store that is to be copied; name another place")
        require_durable(new)
        require_empty(new)
        with unfinished(url), counting("copying", total) as count:
            for head in heads:  # all at first: a node that finds none of a group would make its own
                begin_log(new, head)
            for head in heads:
                copy_log(old, new, head.identity, count)
    return url
