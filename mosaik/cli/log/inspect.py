"""``mosaik log inspect`` and ``verify``: summarize and check the logs in a store."""

from pathlib import Path

import click

from mosaik._util.logging import printable
from mosaik.admin.inspect import StoredLogReport, StoreReport, inspect_store
from mosaik.admin.verify import StoreFindings, verify_store
from mosaik.cli.options import (
    data_dir_option,
    encryption_option,
    json_option,
    snapshots_option,
    store_argument,
)
from mosaik.cli.output import (
    QUARANTINED,
    format_components,
    format_fields,
    format_size,
    format_suspect,
    print_json,
    print_lines,
    progress_bar,
)
from mosaik.encoding.digest import describe_group

type _Fields = list[tuple[str, object]]


@click.command()
@store_argument
@data_dir_option
@encryption_option
@json_option
def inspect(url: str, data_dir: Path | None, as_json: bool) -> None:
    """Summarize the logs in the store at URL.

    URL defaults to the configured store.

    For a backup, use `mosaik log restore --dry-run`, `mosaik state show --from` or `mosaik log dump`
    instead.

    Reads only the metadata and the end of each log; `mosaik log verify` reads every entry. Changes no
    entry, term or vote, but the storage engine may run its crash recovery.

    Exits with status 1 if a log is corrupt, or quarantined (its replica no longer votes or replicates).
    """
    report = inspect_store(url, data_dir=data_dir)
    if as_json:
        print_json(report)
    else:
        print_lines([report.url, *format_fields(_store_fields(report))])
        for log in report.logs:
            title = describe_group(bytes.fromhex(log.group), printable(log.name))
            print_lines(["", title, *format_fields(_log_fields(log))])
    if not report.ok:
        raise click.exceptions.Exit(1)


def _store_fields(report: StoreReport) -> _Fields:
    if report.corruption:
        return [("corruption", report.corruption)]
    return [
        ("node", report.peer[:10]),
        ("id", report.store),  # A "store id" belongs to a log, and is part of its replica.
        ("engine", report.engine),
        ("size", "unknown" if report.size is None else format_size(report.size)),
        *([] if report.packed is None else [("packed", "yes" if report.packed else "no")]),
        ("capabilities", ", ".join(report.capabilities) or "none"),
        ("settings", ", ".join(f"{name}={value}" for name, value in report.settings.items())),
        ("logs", len(report.logs)),
    ]


def _log_fields(log: StoredLogReport) -> _Fields:
    if not log.peer:
        return [("corruption", log.corruption)]
    fields: _Fields = [
        ("entries", _entry_range(log)),
        ("last pruned", log.last_pruned),
        ("snapshot", _snapshot(log)),
        ("last entry", log.last),
        ("watermark", log.watermark),
        ("term", log.term),
        ("voted for", log.voted_for or "none in this term"),
        ("replica", f"{log.peer[:10]}/{log.store}.{log.incarnation}"),
        ("cluster id", log.cluster_id[:10] or "none (not bootstrapped)"),
        ("components", format_components(log.components)),
    ]
    if log.snapshot is not None:
        fields.append(("machine version", f"{log.snapshot.machine_version} at the snapshot"))
    if log.quarantined:
        fields.append(("quarantined", QUARANTINED))
    if log.fenced:
        fields.append(("fenced", f"the state differed from the majority's at index {log.fenced}"))
    if log.suspect:
        fields.append(("suspect tail", format_suspect(*log.suspect)))
    if log.corruption:
        fields.append(("corruption", log.corruption))
    return fields


def _snapshot(log: StoredLogReport) -> str:
    if (snapshot := log.snapshot) is None:
        return "none"
    return f"{snapshot.last_included}, {format_size(snapshot.bytes)}, {snapshot.name}"


def _entry_range(log: StoredLogReport) -> str:
    if not log.entries or log.last_pruned is None or log.last is None:
        return "none"
    return f"{log.entries:,} ({log.last_pruned.index + 1} to {log.last.index})"


@click.command()
@store_argument
@data_dir_option
@snapshots_option
@encryption_option
@json_option
def verify(url: str, data_dir: Path | None, snapshots: str | None, as_json: bool) -> None:
    """Check every entry and the snapshot of every log in the store at URL.

    URL defaults to the configured store.

    Changes no entry, term or vote, but the storage engine may run its crash recovery.

    Lists every corrupt entry, and exits with status 1 if there is any problem.
    """
    result = verify_store(url, data_dir=data_dir, snapshots=snapshots, progress=progress_bar)
    if as_json:
        print_json(result)
    else:
        print_lines(_finding_lines(result))
    if not result.ok:
        raise click.exceptions.Exit(1)


def _finding_lines(result: StoreFindings) -> list[str]:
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
