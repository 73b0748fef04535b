"""``mosaik recover``: going on when a majority of a group's voters is lost for good."""

from __future__ import annotations

import json
import os
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import click
import msgspec

from mosaik.admin.force_new.apply import apply_plan, identify_store
from mosaik.admin.force_new.plan import RecoveryPlan, make_plan, plan_from_bytes, plan_to_bytes
from mosaik.admin.repair import RepairResult, repair_stores
from mosaik.cli.options import chosen, confirm, group_option, json_option
from mosaik.cli.output import counting, table_lines
from mosaik.errors import ConfigError
from mosaik.primitives.ids import short
from mosaik.storage.url import StorageURL

__all__ = ["recover"]


@click.group()
def recover() -> None:
    """Go on when a majority of a group's voters is lost for good.

    Stop every node that is left. Make a plan of all their stores, read it, and apply it to each of them.
    """


@recover.command()
@click.argument("urls", nargs=-1, required=True)
@group_option
@click.option(
    "-o",
    "--output",
    type=click.Path(dir_okay=False, path_type=Path),
    default=Path("recovery.json"),
    show_default=True,
    help="Where the plan is written; never over a file.",
)
@click.option(
    "--rolled-back",
    "restored",
    is_flag=True,
    help="The stores on a server are of an earlier time, as after a restore; their nodes refuse them.",
)
@json_option
def plan(
    urls: tuple[str, ...], group: str | None, output: Path, restored: bool, as_json: bool
) -> None:
    """Read the stores at URLS, which are all that is left, or copies of them, and say how to go on.

    Changes no entry, term or vote. The engine opens its files for writing, and after a kill brings them into
    order, as a node's start does.

    The log with the newest end goes on; the plan says whether anything acknowledged may be missing in it.
    """
    _require_urls(urls)
    with _reserved(output):
        with counting("reading the stores", None) as count:
            made = make_plan(urls, partial(chosen, wanted=group), count, restored=restored)
        try:
            output.write_bytes(plan_to_bytes(made))
        except OSError as error:
            raise ConfigError(f"{output} cannot be written: {error.strerror}") from error
    if as_json:
        click.echo(json.dumps(msgspec.to_builtins(made), indent=2))
        return
    for line in _lines(made):
        click.echo(line)
    click.echo(
        f"written to {output}; apply it to each store, first to the one that goes on: mosaik recover apply "
        f"{output} URL"
    )


def _require_urls(urls: tuple[str, ...]) -> None:
    if not all("://" in url for url in urls):
        raise ConfigError(
            "the stores of several nodes are named by their URLS, as in sqlite:///var/lib/app/raft.db; a "
            "backend's name or a path does not tell them"
        )
    if len({*urls}) < len(urls):
        raise ConfigError("one of these stores is named twice; name each of them once")


@contextmanager
def _reserved(path: Path) -> Generator[None]:
    """Makes an empty file that the block is to fill; if it does not end well, none is left.

    Raises:
        ConfigError: there is one already, or it cannot be made; or ``-`` stands for the standard output.
    """
    if path.name == "-":
        raise ConfigError(
            "a plan is written to a file; name one with -o, and --json prints it, too"
        )
    try:
        # It says where the stores of a group are, which is nobody else's business.
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600))
    except FileExistsError as error:
        raise ConfigError(f"{path} is there already; name another file with -o") from error
    except OSError as error:
        raise ConfigError(
            f"{path} cannot be made: {error.strerror}; name another file with -o"
        ) from error
    try:
        yield
    except BaseException:  # Ctrl-C, too: an empty plan would block the next attempt
        path.unlink(missing_ok=True)
        raise


def _end_of(made: RecoveryPlan) -> tuple[int, int]:
    chosen = next(each for each in made.surviving_stores if made.is_chosen(each))
    return chosen.last_term, chosen.last_index


def _lines(made: RecoveryPlan) -> Iterator[str]:
    yield f"group {made.group[:10]}, history {made.cluster_id[:10]}"
    rows: list[tuple[object, ...]] = [
        ("node", "last entry", "voter", "what becomes of it", "store")
    ]
    for each in made.surviving_stores:
        # What cannot be opened cannot be emptied either.
        fate = "goes on" if made.is_chosen(each) else "emptied" if each.peer else "remove it"
        end = f"{each.last_index} (term {each.last_term})" if each.store else "unknown"
        voter = "yes" if each.voter else "no"
        rows.append((each.peer[:10] or "unknown", end, voter, fate, each.url))
    yield from table_lines(rows)
    for each in made.surviving_stores:
        if each.problem:
            yield f"{each.url} does not count: {each.problem}"
        elif each.suspect:
            cut = ", where it is cut" if made.is_chosen(each) else ""
            yield f"{each.url} is damaged behind entry {each.last_index}{cut}; what was there may have counted"
        ahead = (each.last_term, each.last_index) > _end_of(made)
        if ahead and not made.is_chosen(each):
            yield (
                f"{each.url} holds entries up to {each.last_index} (term {each.last_term}), WHICH ARE GIVEN UP; "
                "`mosaik log backup --salvage` keeps what can be read of them"
            )
        if each.stale and not each.problem:
            yield f"{each.url} is older than what its node wrote last: {each.stale}"
        if each.no_watermark and not each.problem:
            yield f"{each.url} may be of an earlier time than its node knows: nothing here tells"
    if made.lost_voters:
        yield f"lost voters: {', '.join(made.lost_voters)}"
    if made.possibly_promoted_learners:
        yield f"lost or damaged learners, which these may have made voters: {', '.join(made.possibly_promoted_learners)}"
    yield (
        "Nothing that was acknowledged is lost: every majority had a voter that is left. That is so unless "
        "a store is an old copy, or one of these nodes had been removed and did not hear of it, as happens "
        "to those that are silent for long: did the lost ones serve after these had stopped?"
        if made.complete
        else "COMMANDS MAY BE LOST: what was acknowledged and is on none of these disks any more is gone."
    )


@recover.command()
@click.argument("urls", nargs=-1, required=True)
@json_option
def repair(urls: tuple[str, ...], as_json: bool) -> None:
    """Put damaged entries back into the stores at URLS, from those among them that can read these.

    An entry is put back only where that very entry stood. Ends with status 1 if something is left damaged.
    """
    _require_urls(urls)
    with counting("reading the stores", None) as count:
        made = repair_stores(urls, count)
    if not made:
        raise ConfigError("none of these stores holds a log")
    if as_json:
        click.echo(json.dumps([_as_json(each) for each in made], indent=2))
    else:
        for each in made:
            name = f"{each.url}: group {short(each.group)}"
            back = f"damaged entries that were put back: {each.repaired:,}"
            click.echo(
                f"{name}: {back if each.repaired or each.remaining else 'nothing was damaged'}"
            )
            for finding in each.remaining:
                click.echo(f"{name}: {finding}")
    if any(each.remaining for each in made):
        click.get_current_context().exit(1)


def _as_json(one: RepairResult) -> dict[str, object]:
    return {
        **one._asdict(),
        "group": one.group.hex(),
        "remaining": msgspec.to_builtins(one.remaining),
    }


@recover.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.argument("url")
@click.option("--yes", is_flag=True, help="Do not ask.")
@json_option
def apply(file: Path, url: str, yes: bool, as_json: bool) -> None:
    """Do what the plan in FILE says to the store at URL, whose node is stopped.

    The chosen store's log begins a new history with that node as its only voter; any other store is emptied,
    and its node joins anew. It may be interrupted, and done again.
    """
    made = plan_from_bytes(file.read_bytes())
    shown = StorageURL.parse(url).text()
    goes_on = made.is_chosen(identify_store(made, url))
    if not yes:
        confirm(list(_consequences(made, goes_on)), "recover")
    with counting("reading the log", None) as count:
        done = apply_plan(made, url, count)
    if as_json:
        click.echo(
            json.dumps({"url": shown, "chosen": goes_on, "already_applied": not done}, indent=2)
        )
        return
    if not done:
        click.echo(f"{shown}: that was done before")
    elif goes_on:
        click.echo(
            f"{shown}: begins a new history with this node as its only voter; start it first"
        )
    else:
        click.echo(f"{shown}: emptied; start its node once the chosen one leads, and it joins anew")


def _consequences(made: RecoveryPlan, goes_on: bool) -> Iterator[str]:
    if goes_on:
        yield "This log becomes the beginning of a new history. The lost voters can never come back into it."
        yield "What only they held and had acknowledged is lost for good."
    else:
        yield f"This log is given up; the group goes on with the one that was at {made.chosen}."
        yield "Apply the plan to that one first."
