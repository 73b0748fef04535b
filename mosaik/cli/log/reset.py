"""``mosaik log reset``: discards a stopped node's logs, so that it joins their groups as a new replica."""

from __future__ import annotations

import json
from pathlib import Path

import click

from mosaik.cli.log.inspect import LogReport, StoreReport, report_on
from mosaik.cli.options import chosen, confirm, data_dir_option, group_option, json_option
from mosaik.errors import ConfigError, CorruptEntry
from mosaik.primitives.ids import DIGEST_SIZE, short
from mosaik.storage.data_dir.manifest import Manifest, ManifestEntry, same_location
from mosaik.storage.offline import as_engine_store, open_offline
from mosaik.storage.registry import load_plugin, probe_storage
from mosaik.storage.store.maintenance import reset_log
from mosaik.storage.url import StorageURL, is_memory_url

__all__ = ["reset"]


@click.command()
@click.argument("url", required=False)
@data_dir_option
@group_option
@click.option("--yes", is_flag=True, help="Do not ask.")
@json_option
def reset(
    url: str | None, data_dir: Path | None, group: str | None, yes: bool, as_json: bool
) -> None:
    """Discard the logs in the closed store at URL, corrupt or not, or only the log of --group.

    The node joins their groups as a new replica, and gets from the others what they hold. What only this
    store holds is lost for good: `mosaik log backup` keeps it, where it can still be read.

    If the store is gone, give --data-dir without URL. That changes no store: the node stops expecting the
    one that its data directory records, and starts with whatever store is configured.
    """
    if url is None and data_dir is None:
        raise ConfigError("name the store by its URL or, if it is gone, give only --data-dir")
    manifest = Manifest(data_dir.absolute()) if data_dir is not None else None
    entries = manifest.entries() if manifest is not None else []
    report = StoreReport(url=StorageURL.redact(url) if url else "", bytes=0)
    if url is not None and not (manifest and entries and _is_missing(url, manifest.data_dir)):
        report, data_dir = _read(url, data_dir)
    held = {bytes.fromhex(log.group): log for log in report.logs}
    groups, entries = _select(report, entries, group)
    if url is None and not entries:
        raise ConfigError(f"{data_dir} records no log; check the path, or name a store by its URL")
    keys = {held[each].key for each in groups}
    absent = [entry for entry in entries if entry.key not in keys]
    if (groups or absent) and not yes:
        lost = [_lost(held[each]) for each in groups]
        lost += [f"group {entry.group[:10]}: the log that was in {entry.url}" for entry in absent]
        confirm([*lost, "What no other member of the group holds is lost for good."], "reset")
    stores: dict[str, str | None] = {}  # None: the node creates the log at its next start
    try:
        if url is not None and groups:
            with open_offline(url, data_dir=data_dir) as store:
                for each in groups:
                    fresh = reset_log(as_engine_store(store), each)
                    stores[each.hex()] = fresh.store.hex() if fresh is not None else None
        if manifest is not None:
            for entry in entries:
                manifest.mark_reset(entry)
        stores |= {entry.group: None for entry in absent if entry.group not in stores}
    finally:
        # Logs that were discarded are reported even if a later one fails.
        _print(report.url, stores, as_json)
    if not stores and not as_json:
        click.echo(f"{report.url}: the store holds no logs")


def _is_missing(url: str, data_dir: Path) -> bool:
    parsed = StorageURL.parse(url)
    plugin = load_plugin(parsed.scheme.rpartition("+")[2])
    if getattr(plugin, "remote", False) and not parsed.query.get("store"):
        return False  # opening it asks which of the database's stores is meant
    probe = probe_storage(parsed, peer=bytes(DIGEST_SIZE), data_dir=data_dir)
    return bool(probe.missing) if probe is not None else is_memory_url(url)


def _read(url: str, data_dir: Path | None) -> tuple[StoreReport, Path | None]:
    """Return what the store holds, and the data directory with which it opens."""
    report = report_on(url, data_dir)
    if report.corruption and data_dir is not None and "://" in url:
        # What the node remembers of a server that was restored there is no reason to keep these logs.
        data_dir, report = None, report_on(url, None)
    if report.corruption:
        raise CorruptEntry(
            0,
            f"{report.corruption}; its logs cannot be told apart, so remove the whole store, with the files "
            f"beside it, and run `mosaik log reset --data-dir DIR`",
            url=report.url,
        )
    return report, data_dir


def _select(
    report: StoreReport, entries: list[ManifestEntry], wanted: str | None
) -> tuple[list[bytes], list[ManifestEntry]]:
    """Return the logs to empty and the manifest entries to mark as reset."""
    held = {bytes.fromhex(log.group): log for log in report.logs}
    if wanted is None:
        # Resetting a store that the node has moved away from must not affect the store in use.
        here = [entry for entry in entries if same_location(entry.url, report.url)]
        return [*held], here if held or here else entries
    [group] = chosen([*{*held, *(bytes.fromhex(entry.group) for entry in entries)}], wanted)
    named = [entry for entry in entries if entry.group == group.hex()]
    if group not in held:
        return [], named
    return [group], named or [entry for entry in entries if entry.key == held[group].key]


def _print(url: str, stores: dict[str, str | None], as_json: bool) -> None:
    if as_json:
        click.echo(json.dumps({"url": url, "stores": stores}, indent=2))
        return
    for group, store in stores.items():
        click.echo(f"group {short(bytes.fromhex(group))}: {_made(store)}")


def _made(store: str | None) -> str:
    if store:
        return f"empty, with the new store id {store}"
    return "forgotten; the node may start with an empty log"


def _lost(log: LogReport) -> str:
    name = f"group {log.group[:10]}"
    if not log.peer:
        return f"{name}: a log that cannot be read ({log.corruption})"
    pruned, last = (
        log.last_pruned.index if log.last_pruned else 0,
        log.last.index if log.last else 0,
    )
    entries = f"{log.entries:,} entries ({pruned + 1} to {last})" if log.entries else "no entries"
    return f"{name}: {entries}, and what it promised in term {log.term}"
