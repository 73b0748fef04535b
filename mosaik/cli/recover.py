"""``mosaik recover``: repair corrupt logs, or force a new cluster after permanent quorum loss."""

import os
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from shlex import quote
from typing import Final

import click

from mosaik._system.files import open_file
from mosaik._util.given_paths import check_path
from mosaik.admin.force_new.apply import apply_plan, identify_store
from mosaik.admin.force_new.plan import (
    MAX_PLAN,
    RecoveryPlan,
    make_plan,
    plan_from_bytes,
    plan_to_bytes,
)
from mosaik.admin.force_new.shipped import compare_with_backup
from mosaik.admin.inspect import select_groups
from mosaik.admin.repair import RepairResult, repair_stores
from mosaik.cli.echo import echo
from mosaik.cli.options import (
    encryption_option,
    group_option,
    json_option,
    offline_config,
    offline_config_option,
    snapshot_search_option,
    snapshots_option,
    yes_option,
)
from mosaik.cli.output import (
    confirm,
    format_table,
    print_admin_warnings,
    print_json,
    print_lines,
    progress_bar,
)
from mosaik.encoding.digest import short
from mosaik.errors import ConfigError
from mosaik.storage.url import StorageURL

_NO_LOSS: Final = (
    "No acknowledged write is lost: every quorum included a surviving voter.",
    "This assumes that no store is an old copy, and that none of these nodes was",
    "removed without learning of it, as happens to a node that is down for long.",
    "Check that the lost nodes did not keep serving after these nodes stopped.",
)
_POSSIBLE_LOSS: Final = (
    "COMMANDS MAY BE LOST: acknowledged writes that none of these nodes holds are gone.",
)


@click.group()
def recover() -> None:
    """Recover a group from corruption or permanent quorum loss.

    Stop all surviving nodes first. If their logs are corrupt, try `repair`, which discards nothing.

    If a majority of the voters is lost permanently, force a new cluster: run `plan` on all surviving
    stores, review the plan, and then run `apply` on each store.
    """
    print_admin_warnings()


@recover.command()
@click.argument("urls", nargs=-1, required=True)
@group_option
@click.option(
    "-o",
    "--output",
    type=click.Path(dir_okay=False, path_type=Path),
    default=Path("recovery.json"),
    show_default=True,
    help="File for the plan. It must not exist.",
)
@click.option(
    "--rolled-back",
    is_flag=True,
    help="The database server was restored to an earlier state, so the nodes refuse their stores.",
)
@click.option(
    "--ignore-backup",
    is_flag=True,
    help="Plan even if the continuous backup is newer or unreadable, and lose what only it holds.",
)
@snapshot_search_option
@offline_config_option
@encryption_option
@json_option
def plan(
    urls: tuple[str, ...],
    group: str | None,
    output: Path,
    rolled_back: bool,
    ignore_backup: bool,
    snapshots: tuple[str, ...],
    as_json: bool,
) -> None:
    """Write a plan for restarting a group that has lost its quorum from the surviving stores.

    URLS are all surviving stores, or copies of them. The newest log or snapshot is chosen, and the plan
    says which entries are lost. No plan is written if the configured continuous backup is newer, or cannot
    be read.

    Changes no entry, term or vote, but the storage engine may run its crash recovery.
    """
    _require_distinct_urls(urls)
    with _reserve_file(output):
        with progress_bar("reading the stores", None) as advance:
            result = make_plan(
                urls,
                partial(select_groups, prefix=group),
                advance,
                rolled_back=rolled_back,
                snapshots=snapshots,
            )
        result = compare_with_backup(result, offline_config().backup.url, accept_loss=ignore_backup)
        try:
            output.write_bytes(plan_to_bytes(result))
        except OSError as error:
            raise ConfigError(f"cannot write {output}: {error.strerror}") from error
    if as_json:
        print_json(result)
        return
    print_lines([*_plan_table(result), "", *_plan_notes(result), ""])
    echo(f"Wrote {output}. Apply it to each store, starting with the chosen one:")
    echo(f"  mosaik recover apply {quote(str(output))} URL")


@recover.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.argument("url")
@snapshots_option
@yes_option
@offline_config_option
@encryption_option
@json_option
def apply(file: Path, url: str, snapshots: str | None, yes: bool, as_json: bool) -> None:
    """Apply the plan in FILE to the store at URL.

    The chosen store starts a new cluster with its node as the only voter. Every other store is reset, and
    its node rejoins as a new replica. If the command is interrupted, run it again.

    The new cluster runs no task of a Machine until `mosaik task release`.
    """
    with file.open("rb") as opened:
        recovery = plan_from_bytes(opened.read(MAX_PLAN + 1))
    redacted = StorageURL.parse(url).text()
    is_chosen = recovery.is_chosen(identify_store(recovery, url))
    if not yes:
        confirm(_consequences(recovery, is_chosen), "recover")
    with progress_bar("reading the log", None) as advance:
        changed = apply_plan(recovery, url, advance, snapshots=snapshots)
    if as_json:
        print_json({"url": redacted, "chosen": is_chosen, "already_applied": not changed})
    elif not changed:
        echo(f"{redacted}: the plan was already applied")
    elif is_chosen:
        echo(f"{redacted}: forced a new cluster with this node as the only voter; start it first")
    else:
        echo(f"{redacted}: reset; start this node after the chosen node is leader")


@recover.command()
@click.argument("urls", nargs=-1, required=True)
@snapshot_search_option
@offline_config_option
@encryption_option
@json_option
def repair(urls: tuple[str, ...], snapshots: tuple[str, ...], as_json: bool) -> None:
    """Repair corrupt entries from the other stores.

    Each corrupt entry in one of the stores at URLS is replaced by an intact copy from another. Checksums
    ensure that the copy is the very same entry. A snapshot replaces entries that the others have
    pruned, and a missing or corrupt snapshot.

    Exits with status 1 if any corruption remains.
    """
    _require_distinct_urls(urls)
    with progress_bar("reading the stores", None) as advance:
        results = repair_stores(urls, advance, snapshots)
    if not results:
        raise ConfigError("none of these stores holds a log")
    if as_json:
        print_json([{**result._asdict(), "group": result.group.hex()} for result in results])
    else:
        print_lines(line for result in results for line in _repair_lines(result))
    if any(result.remaining for result in results):
        raise click.exceptions.Exit(1)


def _require_distinct_urls(urls: tuple[str, ...]) -> None:
    if not all("://" in url for url in urls):
        raise ConfigError(
            "pass each store as a full URL, such as sqlite:///var/lib/app/raft.db, not as a backend name "
            "or a path"
        )
    if len({*urls}) < len(urls):
        raise ConfigError("a store is listed twice; pass each store once")


@contextmanager
def _reserve_file(path: Path) -> Generator[None]:
    """Create an empty file for the block to fill, and remove it if the block fails."""
    check_path(path, "--output")
    if path.name == "-":
        raise ConfigError(
            "the plan must be written to a file; name one with -o, and add --json to print it"
        )
    try:
        # Only the owner may read the plan, because it lists the locations of the group's stores.
        os.close(open_file(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
    except FileExistsError as error:
        raise ConfigError(f"{path} already exists; choose another file with -o") from error
    except OSError as error:
        raise ConfigError(
            f"cannot create {path}: {error.strerror}; choose another file with -o"
        ) from error
    try:
        yield
    except BaseException:  # including Ctrl-C: an empty file would block the next attempt
        path.unlink(missing_ok=True)
        raise


def _plan_table(recovery: RecoveryPlan) -> list[str]:
    rows = [("NODE", "LAST ENTRY", "VOTER", "ACTION", "STORE")]
    for store in recovery.surviving_stores:
        # A store that cannot be opened cannot be reset either.
        action = (
            "chosen" if recovery.is_chosen(store) else "reset" if store.peer else "delete by hand"
        )
        last = f"{store.last_index} (term {store.last_term})" if store.store else "unknown"
        if store.saved_index:
            last = f"{store.saved_index} (term {store.saved_term}, snapshot)"
        voter = "yes" if store.voter else "no"
        rows.append((store.peer[:10] or "unknown", last, voter, action, store.url))
    return [f"group {recovery.group[:10]}, cluster {recovery.cluster_id[:10]}", *format_table(rows)]


def _plan_notes(recovery: RecoveryPlan) -> Iterator[str]:
    for store in recovery.surviving_stores:
        if store.problem:
            yield f"{store.url} is unusable: {store.problem}"
        elif store.saved_index:
            yield f"{store.url} ends at entry {store.last_index}, but its node has saved a newer state"
        elif store.suspect:
            truncated = " and will be truncated there" if recovery.is_chosen(store) else ""
            yield (
                f"{store.url} is corrupt after entry {store.last_index}{truncated}; the corrupt entries may "
                "have been acknowledged"
            )
        is_ahead = store.position > recovery.position
        if is_ahead and not recovery.is_chosen(store):
            yield (
                f"{store.url} holds entries up to {store.last_index} (term {store.last_term}), WHICH WILL BE "
                "DISCARDED; `mosaik log backup --salvage` saves the readable ones"
            )
        if store.stale and not store.problem:
            yield f"{store.url} was rolled back: {store.stale}"
        if store.unsearched and not store.problem:
            yield f"{store.url} may have been rolled back: it has no watermark to check against"
    if unsearched := [each.peer[:10] for each in recovery.surviving_stores if each.unsearched]:
        yield f"data directories not found on this host: {', '.join(unsearched)}"
    if recovery.lost_voters:
        yield f"lost voters: {', '.join(recovery.lost_voters)}"
    if learners := recovery.possibly_promoted_learners:
        yield f"lost or corrupt learners that may have been promoted: {', '.join(learners)}"
    yield _describe_end(recovery)
    is_remote = any(each.no_watermark for each in recovery.surviving_stores)
    if unsearched or (recovery.lost_indexes and is_remote):
        yield "If a node has logged that it saved a later index, plan again with its --snapshots."
    yield from _NO_LOSS if recovery.complete else _POSSIBLE_LOSS


def _describe_end(recovery: RecoveryPlan) -> str:
    kept = f"The new cluster keeps the entries up to {recovery.position.index}."
    if recovery.lost_indexes is None:
        return kept if recovery.complete else f"{kept} No later one is known."
    first, last = recovery.lost_indexes
    lost = f"ENTRY {first} IS" if first == last else f"ENTRIES {first} TO {last} ARE"
    return f"{kept} {lost} LOST."


def _consequences(recovery: RecoveryPlan, is_chosen: bool) -> Iterator[str]:
    if is_chosen:
        yield "This log will start a new cluster. The lost voters' logs can never rejoin it."
        yield "Acknowledged writes that only they held will be lost permanently."
        yield _describe_end(recovery)
    else:
        yield f"This log will be discarded in favor of the one at {recovery.chosen}."
        yield "Apply the plan to that store first."


def _repair_lines(result: RepairResult) -> Iterator[str]:
    name = f"{result.url}: group {short(result.group)}"
    if result.snapshot:
        yield f"{name}: now uses an intact snapshot up to entry {result.snapshot}"
    if result.repaired or result.remaining or result.snapshot:
        yield f"{name}: entries repaired: {result.repaired:,}"
    else:
        yield f"{name}: no corruption"
    for finding in result.remaining:
        yield f"{name}: {finding}"
