"""``mosaik drill``: test a backup by restoring it on a temporary node that cannot reach production.

Theory of operation
-------------------
The drill's node gets only a fixed list of settings from the configuration: the machines, their parameters and
the keys. So a setting that names an address, a store or a backup never reaches the node, and neither does a
setting that mosaik gains later. Its transport is a hub in memory, to which nothing else is connected.

The node runs in safe mode, so no timer fires, no task starts and no migration runs. The only application code
that could still do harm is the code that replays the log. A `Machine` only applies recorded changes to its
rows. Another `StateMachine` may write to files of its own, and would even erase them in ``reset``, so the
operator has to name the machine to use.
"""

import asyncio
import logging
import time
from collections.abc import Generator
from contextlib import contextmanager, nullcontext, suppress
from importlib import import_module
from pathlib import Path
from shlex import quote
from tempfile import TemporaryDirectory
from typing import Any, Final, NamedTuple, cast

import click
from msgspec.structs import replace

from mosaik._util.logging import get_logger
from mosaik.admin.fetch import fetch_clusters, is_url
from mosaik.admin.restore import restore_store
from mosaik.admin.restore_plan import plan_restore
from mosaik.cli.config import load_config, load_group, run_setup
from mosaik.cli.echo import echo
from mosaik.cli.local_classes import search_working_directory
from mosaik.cli.options import cluster_option, config_option, encryption_option, json_option
from mosaik.cli.output import print_admin_warnings, print_json, print_warning, progress_bar
from mosaik.config import (
    Config,
    NetworkSection,
    SnapshotsSection,
    StorageSection,
    refuse_bare_variables,
)
from mosaik.errors import ConfigError, GroupError, MosaikError
from mosaik.groups import Group
from mosaik.machines import StateMachine
from mosaik.network import Network
from mosaik.primitives.encryption import keys_in_use
from mosaik.protocol.identity.config import GroupConfig
from mosaik.storage.backup.point import Moment, Point, format_time, parse_point
from mosaik.transport.memory import MemoryHub

_STORE: Final = "sqlite"
#: Seconds without progress after which the group counts as unable to start.
_STALL_TIMEOUT: Final = 120.0
#: The methods through which a machine could change files of its own during a drill.
_WRITERS: Final = ("apply", "apply_batch", "reset", "restore", "last_applied")


@click.command()
@click.argument("source", metavar="[URL|FILE]", required=False)
@click.option("--until", metavar="INDEX|TIME", help="Restore this point instead of the newest.")
@cluster_option
@click.option("--group", metavar="NAME", help="Only this configured group.  [default: all]")
@click.option(
    "--machine",
    metavar="MODULE:NAME",
    help="Create the machine with this. A StateMachine of your own needs it, and must not use "
    "production's files.",
)
@config_option
@encryption_option
@json_option
def drill(
    source: str | None,
    until: str | None,
    clusters: tuple[str, ...],
    group: str | None,
    machine: str | None,
    config_file: str | None,
    as_json: bool,
) -> None:
    """Test a backup: restore it into a temporary directory, and start the machine.

    The default is the continuous backup at [backup] url. For each configured group, the command prints
    the last entry that it has restored and how long this took. It exits with status 1 if a group fails. A
    group gets a new cluster id at each forced recovery. If the backup holds several such clusters, the
    command tests each of them, unless you pass --cluster or --until.

    It is safe on a production host. It only reads the backup, opens no port and no configured store, and
    runs no timer, task or migration. TMPDIR needs room for the restored data.
    """
    point = None if until is None else parse_point(until)
    config = load_config(config_file, {})
    refuse_bare_variables(config, () if source else {"backup"})
    source = source or config.backup.url
    if source is None:
        raise ConfigError("there is no backup to drill; name a URL or a file, or set [backup] url")
    names = [group] if group else config.group_names
    if len(names) > 1 and (machine or isinstance(point, int)):
        raise ConfigError("--machine and an index apply to one group; select it with --group")
    print_admin_warnings()
    run_setup(config)
    results: list[dict[str, object]] = []
    for name in names:
        own = config.for_group(name)
        found = [] if clusters or point is not None else _find_clusters(source, own, machine)
        # Test every cluster, because the latest one may be only a copy that was restored for a test.
        for cluster in found if len(found) > 1 else [""]:
            started = time.monotonic()
            with _naming_cluster(cluster) if cluster else nullcontext():
                proof = _prove(source, own, machine, point, (cluster,) if cluster else clusters)
            seconds = time.monotonic() - started
            results.append(
                {
                    "name": name,
                    "group": proof.group.hex(),
                    "cluster_id": proof.cluster_id.hex(),
                    "index": proof.reached.index,
                    "time": format_time(proof.reached.time),
                    "seconds": round(seconds, 3),
                    **({} if proof.is_end_verified else {"end_verified": False}),
                }
            )
            if not as_json:
                label = f"group {name}, cluster {cluster}" if cluster else f"group {name}"
                echo(f"{label}: restored {proof.reached} and started, in {seconds:.1f} s")
    if as_json:
        print_json({"groups": results})


class _Proof(NamedTuple):
    group: bytes
    cluster_id: bytes
    reached: Moment
    is_end_verified: bool


def _find_clusters(source: str, config: Config, machine: str | None) -> list[str]:
    """Return the ids of the configured group's clusters that a continuous backup holds.

    A group gets a new cluster id each time that it is recovered or restored as a new cluster.
    """
    if not is_url(source):
        return []
    with TemporaryDirectory(prefix="mosaik-drill-") as directory:
        isolated = _isolate(config, Path(directory), machine)
        identity, _ = _load(isolated, config.group.machine, machine)
    return fetch_clusters(source, identity.group_id)


@contextmanager
def _naming_cluster(cluster: str) -> Generator[None]:
    try:
        yield
    except MosaikError:
        print_warning(
            f"the drill of cluster {cluster} has failed. If you no longer need that cluster, delete "
            "the objects that have its id in their names. --cluster drills only one"
        )
        raise


def _prove(
    source: str, config: Config, machine: str | None, point: Point | None, clusters: tuple[str, ...]
) -> _Proof:
    """Restore the configured group into a temporary directory, and start it there.

    Return its group id, its cluster id, the index and time of the last restored entry, and whether the
    backup is known to end there.
    """
    with TemporaryDirectory(prefix="mosaik-drill-") as directory, _without_node_logs():
        isolated = _isolate(config, Path(directory), machine)
        identity, instance = _load(isolated, config.group.machine, machine)
        proof = _restore(source, isolated, identity, point, clusters)
        asyncio.run(_start(isolated, identity, instance))
    return proof


def _isolate(config: Config, directory: Path, machine: str | None) -> Config:
    """Return the settings of the drill's node. Whatever is not named here keeps its default."""
    return Config(
        network=NetworkSection(
            name=config.network.name,
            data_dir=str(directory),
            allow_group_access=config.network.allow_group_access,
        ),
        storage=StorageSection(
            url=_STORE,
            rows=config.storage.rows,
            row_memory=config.storage.row_memory,
            row_cache=config.storage.row_cache,
        ),
        snapshots=SnapshotsSection(enabled=False),
        group=replace(config.group, machine=machine or config.group.machine, ticket_file=None),
        consensus=replace(config.consensus, safe_mode=True, leadership=None),
    )


def _load(
    config: Config, configured: str | None, named: str | None
) -> tuple[GroupConfig, StateMachine[Any, Any, Any]]:
    """Return the group's parameters and a new machine, or raise `ConfigError` if the machine may write files.

    ``configured`` is the machine's name in the configuration, and ``named`` is the value of ``--machine``.
    With that option, the operator confirms that the machine does not write to production's files.
    """
    if config.group.machine is not None:
        search_working_directory()
        module, _, attribute = config.group.machine.partition(":")
        factory: object = None
        with suppress(Exception):  # `load_group` explains a name that cannot be imported.
            factory = getattr(import_module(module), attribute)
        # A class is judged first, because even its constructor may open the files.
        if isinstance(factory, type) and issubclass(factory, StateMachine):
            _require_harmless(cast("type", factory), configured, named)
    identity, machine = load_group(config)
    _require_harmless(type(machine), configured, named)
    return identity, machine


def _require_harmless(machine: type[Any], configured: str | None, named: str | None) -> None:
    own = [name for name in _WRITERS if not getattr(machine, name).__module__.startswith("mosaik.")]
    if "last_applied" in own and named in (None, configured):
        raise ConfigError(
            f"{machine.__name__} keeps its state in files of its own, which a drill would overwrite; "
            "pass --machine with a function that creates it in another location"
        )
    if own and named is None:
        raise ConfigError(
            f"a drill runs {machine.__name__}.{own[0]}(), and cannot know whether that writes to "
            f"production's files. If the state is only in memory, pass --machine {quote(configured or '')}; "
            "otherwise name a function that creates the machine in another location"
        )


def _restore(
    source: str, config: Config, group: GroupConfig, until: Point | None, clusters: tuple[str, ...]
) -> _Proof:
    """Restore one group into the data directory of the drill's node."""
    with plan_restore(
        [source],
        new_cluster=True,
        until=until,
        groups=[group.group_id.hex()],
        clusters=clusters,
        to_end=False,
        progress=progress_bar,
    ) as plan:
        (log,) = [each for each in plan.contents.readers if each.group == group.group_id]
        restore_store(
            plan.contents._replace(readers=(log,)),
            _STORE,
            data_dir=Path(config.network.data_dir or ""),
            new_clusters=plan.new_clusters,
            rewinds=plan.rewinds,
            allow_group_access=config.network.allow_group_access,
            progress=progress_bar,
        )
    cluster_id = log.header.hard_state.cluster_id
    return _Proof(group.group_id, cluster_id, plan.points[log.group], plan.is_end_verified)


async def _start(config: Config, group: GroupConfig, machine: StateMachine[Any, Any, Any]) -> None:
    """Run the group until it has applied its whole log."""
    key = next(iter(keys_in_use().keys), None)
    async with (
        Network(config=config, transport=MemoryHub().bind, encryption_key=key) as network,
        network.groups().with_key(group.key).with_state_machine(machine).join() as running,
    ):
        await _wait_until_online(running)


async def _wait_until_online(group: Group[Any, Any, Any]) -> None:
    loop = asyncio.get_running_loop()
    applied, progressed_at = 0, loop.time()
    with progress_bar("starting", None) as advance:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(1):
                    await group.when().online()
                    return
            report = await group.inspect()
            if report.restoring or report.applied > applied:
                advance(report.applied - applied)
                applied, progressed_at = report.applied, loop.time()
            elif loop.time() - progressed_at > _STALL_TIMEOUT:
                problems = "; ".join(each.message for each in report.problems)
                raise GroupError(f"the restored group does not start: {problems}")


@contextmanager
def _without_node_logs() -> Generator[None]:
    """Discard mosaik's log records within the block, so that they reach neither production's logs nor cron.

    The drill's node logs warnings that need no action, for example that it does not run its tasks.
    """
    logger, handler = get_logger("mosaik"), logging.NullHandler()
    propagates, logger.propagate = logger.propagate, False
    logger.addHandler(handler)
    try:
        yield
    finally:
        logger.removeHandler(handler)
        logger.propagate = propagates
