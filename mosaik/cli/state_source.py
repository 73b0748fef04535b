"""Where ``mosaik state`` gets its rows: from a member, from a backup that it fetches, or from ``--from``."""

from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import click
from click.core import ParameterSource

from mosaik.admin.fetch import Selection, fetch_backups, is_url
from mosaik.admin.state import State, StateReader
from mosaik.admin.state.found import FoundRows
from mosaik.admin.state.reader import CheckedStateReader
from mosaik.admin.state.state import search_state
from mosaik.cli.cluster.connection import with_operator
from mosaik.cli.options import (
    group_id_of,
)
from mosaik.cli.output import (
    print_warning,
    progress_bar,
)
from mosaik.client.operator import Operator, fetch_rows, search_member
from mosaik.errors import (
    DialCause,
    DialError,
    GroupTerminated,
    QueryOffline,
    Rejected,
    StorageUnavailable,
    VersionNotInForce,
)
from mosaik.machines.machine.inspection.attributes import attributes_in
from mosaik.protocol.operators.operations import FindRows, ReadRow
from mosaik.storage.backup.point import Moment, Point

#: How often a backup or a row is fetched before its error counts.
_FETCH_ATTEMPTS: Final = 3


@contextmanager
def open_reader(
    point: Point | None,
    backup: str | None,
    clusters: tuple[str, ...],
    accept_short_listing: bool,
    history: bool = False,
    **options: Any,
) -> Generator[StateReader]:
    """Yield a reader of the machine's state in a backup. Without ``backup``, fetch one from the group.

    The backup is read for the index or time ``point``, or with ``history`` for all retained entries.
    """
    read = partial(StateReader, progress=progress_bar)
    if clusters and not is_url(backup):
        raise click.UsageError("--cluster applies to --from URL")
    if accept_short_listing and not is_url(backup):
        raise click.UsageError("--accept-short-listing applies to --from URL")
    if backup is None:
        with TemporaryDirectory(prefix="mosaik-") as directory:
            target = Path(directory, "fetched")
            if status := _fetch(target=target, history=history or point is not None, **options):
                raise click.exceptions.Exit(status)
            yield read(target)
        return
    if options["member"] or options["bootstrap"]:
        raise click.UsageError("--from reads a backup; leave out --member and --bootstrap")
    group = options["group"]
    if click.get_current_context().get_parameter_source("group") is ParameterSource.DEFAULT:
        group = ""
    group = group and group_id_of(group, options["config_file"])
    if is_url(backup):
        groups = [group] if group else []
        selection = Selection(
            point,
            groups,
            clusters,
            is_single=True,
            from_oldest=history,
            accept_short_listing=accept_short_listing,
        )
        with TemporaryDirectory(prefix="mosaik-") as directory:
            (fetched,) = fetch_backups(backup, Path(directory), selection, progress_bar)
            yield CheckedStateReader(fetched.contents, progress_bar)
        return
    reader = read(backup, group=group)
    if not reader.is_committed:
        print_warning(f"{backup} is of a stopped node, so its last entries may be uncommitted")
    yield reader


@with_operator
async def _fetch(operator: Operator, target: Path, member: str | None, history: bool) -> None:
    async def fetch() -> None:
        with progress_bar("fetching", None, "bytes") as advance:
            await operator.backup(target, member, history=history, on_progress=advance)

    await _with_retries(fetch)


def find_row(request: ReadRow, **source: Any) -> State | None:
    """Return a member's state with only the requested row, if that exists, or None if a backup must tell."""
    return _ask_member(partial(_read_row, request), **source)


def find_rows(request: FindRows, point: Point | None, **source: Any) -> FoundRows:
    """Let a member search its state, or else search a backup."""
    if point is None and (found := _ask_member(partial(_search, request), **source)):
        return found
    with open_reader(point, **source) as reader:
        state = reader.state(point)
    with progress_bar("searching", None, "rows") as advance:
        return search_state(state, request, lambda page: advance(page.tested))


async def _search(request: FindRows, operator: Operator, member: str | None) -> FoundRows:
    with progress_bar("searching", None, "rows") as advance:
        return await search_member(operator, request, member, lambda page: advance(page.tested))


async def _read_row(request: ReadRow, operator: Operator, member: str | None) -> State:
    it = await fetch_rows(operator, request, member)
    return State(attributes_in(it), Moment(it.index, it.time_ms), it.spec.version)


def _ask_member[T](
    ask: Callable[[Operator, str | None], Awaitable[T]],
    backup: str | None,
    clusters: tuple[str, ...],
    accept_short_listing: bool,
    **options: Any,
) -> T | None:
    """Return what ``ask`` learns from a member, or None if a backup must tell."""
    if backup is not None or clusters or accept_short_listing:
        return None
    answers: list[T] = []
    if status := _collect(ask=ask, into=answers, **options):
        raise click.exceptions.Exit(status)
    return next(iter(answers), None)


@with_operator
async def _collect(
    operator: Operator,
    ask: Callable[[Operator, str | None], Awaitable[Any]],
    member: str | None,
    into: list[Any],
) -> None:
    try:
        into.append(await _with_retries(partial(ask, operator, member)))
    except VersionNotInForce:
        print_warning("the member runs an older release, which cannot search; fetching a backup")
    except Rejected as error:
        print_warning(f"{error}; fetching a backup")


async def _with_retries[T](fetch: Callable[[], Awaitable[T]]) -> T:
    """Read from a member. If it fails meanwhile, start again, by default with the next leader."""
    for _ in range(_FETCH_ATTEMPTS - 1):
        try:
            return await fetch()
        except (DialError, GroupTerminated, QueryOffline, StorageUnavailable) as error:
            if isinstance(error, DialError) and error.cause is not DialCause.OTHER:
                raise
            print_warning("the state could not be fetched; trying again")
    return await fetch()
