"""``mosaik log verify``: check every entry in a store."""

from __future__ import annotations

from pathlib import Path

import click

from mosaik.admin.verify import StoreFindings, verify_store
from mosaik.cli.options import data_dir_option, json_option, snapshots_option
from mosaik.cli.output import print_json, print_lines, progress_bar


@click.command()
@click.argument("url")
@data_dir_option
@snapshots_option
@json_option
def verify(url: str, data_dir: Path | None, snapshots: str | None, as_json: bool) -> None:
    """Check every entry and the snapshot of every log in the store at URL.

    Changes no entry, term or vote, but the storage engine may run its crash recovery.

    Lists every corrupt entry, and exits with status 1 if there is any problem.
    """
    result = verify_store(url, data_dir=data_dir, snapshots=snapshots, progress=progress_bar)
    if as_json:
        print_json(result)
    else:
        print_lines(_lines(result))
    if not result.ok:
        raise click.exceptions.Exit(1)


def _lines(result: StoreFindings) -> list[str]:
    if result.corruption:
        return [f"{result.url}: {result.corruption}"]
    lines: list[str] = []
    for log in result.logs:
        name = f"group {log.group[:10]}"
        lines += [f"{name}: {finding}" for finding in log.findings]
        if not log.findings:
            snapshot = f" and the snapshot up to entry {log.snapshot}" if log.snapshot else ""
            lines.append(f"{name}: {log.entries:,} entries{snapshot}, all intact")
    return lines or [f"{result.url}: the store holds no logs"]
