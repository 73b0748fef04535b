"""The connection options of the commands for a running cluster, and their exit statuses."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Generator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from enum import IntEnum
from functools import partial, wraps
from typing import Any, Final

import click
from msgspec.structs import replace

from mosaik._util.logging import get_logger
from mosaik.cli.config import load_config
from mosaik.cli.options import GROUP_ACCESS_HELP, GROUP_HELP, Duration, config_option
from mosaik.cli.output import format_error, print_warning
from mosaik.client.operator import Operator
from mosaik.client.settings import CLIENT_SETTINGS, Settings, read_settings, select_group
from mosaik.config import DEFAULT_GROUP, Config, passed_names, refuse_bare_variables
from mosaik.errors import (
    AdminDisabled,
    ConfigError,
    DialError,
    InvalidTicket,
    LeaseLost,
    LockUnavailable,
    MosaikError,
    OutcomeUnknown,
    PermissionDenied,
    UnknownMember,
    WrongKey,
)
from mosaik.protocol.identity.credential import Credential

#: A command's body. It takes the connection and its own options, and may return an exit status.
type Body = Callable[..., Awaitable[int | None]]


class Exit(IntEnum):
    """The exit statuses. Scripts depend on the numbers, and docs/reference/cli.md shows the comments."""

    #: The command succeeded.
    OK = 0
    #: The command failed or was refused. For a command that checks something, such as `mosaik status`, the
    #: check failed.
    FAILED = 1
    #: No member could be reached.
    UNREACHABLE = 3
    #: Access was denied: a wrong key, a refused credential, an invalid ticket, or `allow_admin = false`.
    DENIED = 4
    #: There is no such member, key, row, stream, timer or task.
    NOT_FOUND = 5
    #: The outcome is unknown: the change may have been made. Check the state before you repeat the command.
    OUTCOME_UNKNOWN = 6
    # These four share their range with the statuses of the command that `mosaik lock` runs.
    #: `mosaik lock` did not acquire the lock within `--wait`.
    LOCK_UNAVAILABLE = 75
    #: `mosaik lock` lost the lock, and stopped its command.
    LOCK_LOST = 76
    #: The command that was passed to `mosaik lock` or `mosaik node` cannot be run.
    CANNOT_RUN = 126
    #: The command that was passed to `mosaik lock` or `mosaik node` does not exist.
    NO_SUCH_PROGRAM = 127


_STATUSES: Final[dict[type, Exit]] = {
    DialError: Exit.UNREACHABLE,
    WrongKey: Exit.DENIED,
    InvalidTicket: Exit.DENIED,
    PermissionDenied: Exit.DENIED,
    AdminDisabled: Exit.DENIED,
    UnknownMember: Exit.NOT_FOUND,
    OutcomeUnknown: Exit.OUTCOME_UNKNOWN,
    LockUnavailable: Exit.LOCK_UNAVAILABLE,
    LeaseLost: Exit.LOCK_LOST,
}

_OPTIONS: Final = (
    config_option,
    click.option(
        "--bootstrap", metavar="HOST:PORT", multiple=True, help="Address of a member; repeatable."
    ),
    click.option("--network", metavar="NAME", help="Name of the members' network."),
    click.option("--key-file", metavar="FILE", help="A credential, or the group key."),
    click.option("--identity-file", metavar="FILE", help="Your key, if tickets are required."),
    click.option("--ticket-file", metavar="FILE", help="The ticket for that key."),
    click.option("--allow-group-access", is_flag=True, help=GROUP_ACCESS_HELP),
    click.option(
        "--timeout",
        type=Duration(0.001, 86_400),
        default=5.0,
        envvar="MOSAIK_CLIENTS__TIMEOUT",
        help="How long to wait for a member or a leader.  [default: 5]",
    ),
)
_COLLECTION_OPTION: Final = click.option(
    "--collection", metavar="NAME", help="A collection that was opened with the key."
)
#: The setting that each option overrides.
_SETTINGS: Final = {
    "bootstrap": "network.bootstrap",
    "network": "network.name",
    "key_file": "group.key_file",
    "identity_file": "clients.identity_file",
    "ticket_file": "clients.ticket_file",
    "allow_group_access": "network.allow_group_access",
    "timeout": "clients.timeout",
}


def status_of(error: BaseException | None) -> Exit:
    """Return the exit status of a command that an error has ended."""
    return _STATUSES.get(type(error), Exit.FAILED)


def with_operator(body: Body, *, lists_others: bool = False) -> Callable[..., int]:
    """Give a command the connection options, and call it with an `Operator` as its first argument.

    With ``lists_others``, the command also gets ``other_groups``. It maps the name of each other configured
    group to a function that reads its connection settings.
    """

    async def run(_: Config, settings: Settings, group_id: str, **options: Any) -> int | None:
        async with Operator(**settings, group=group_id) as operator:
            return await body(operator, **options)

    return connected_command(body, run, takes_id=True, lists_others=lists_others)


def with_keys(body: Body) -> Callable[..., int]:
    """Give a command the connection options, and support ``--all-groups`` in it.

    The command's first argument is a list of connection settings, one for each selected group's key. Its
    second argument is the prefix of the group id that ``--group`` selects.
    """

    async def run(
        _: Config,
        settings: Settings,
        group_id: str,
        others: Sequence[Settings] = (),
        **options: Any,
    ) -> int | None:
        return await body([settings, *others], group_id, **options)

    return connected_command(body, run, takes_id=True)


def with_node(body: Body) -> Callable[..., int]:
    """Give a command the connection options, and call it with a temporary node and the key."""

    async def run(config: Config, addresses: Sequence[str], **options: Any) -> int | None:
        from mosaik import GroupKey, Network
        from mosaik.discovery import DiscoveryConfig

        # A failed dial is reported as this command's error, and must not be logged as well.
        logger = get_logger("mosaik.discovery")
        logger.addFilter(_is_not_about_a_dial)
        click.get_current_context().call_on_close(lambda: logger.removeFilter(_is_not_about_a_dial))
        path = config.group.key_file
        shared = config.network.allow_group_access
        key = GroupKey.from_file(path, allow_group_access=shared) if path else None
        ticket_file = config.clients.ticket_file or config.group.ticket_file
        group = replace(config.group, ticket_file=ticket_file)
        async with Network(
            config.network.name,
            identity=config.clients.identity_file,
            allow_group_access=shared,
            discovery=DiscoveryConfig(dial_timeout=config.clients.timeout),
            config=Config(group=group),  # The directory and ports are the file's own node's.
        ) as node:
            for number, address in enumerate(addresses, 1):
                with suppress(DialError) if number < len(addresses) else nullcontext():
                    await node.discovery().sync_with(address)
                    break
            return await body(node, key, **options)

    return connected_command(body, run, is_node=True)


def _is_not_about_a_dial(record: logging.LogRecord) -> bool:
    return not any(isinstance(each, DialError) for each in record.args or ())


def connected_command(
    body: Body,
    run: Callable[..., Coroutine[Any, Any, int | None]],
    *,
    takes_id: bool = False,
    is_node: bool = False,
    lists_others: bool = False,
) -> Callable[..., int]:
    """Return a command with the help of ``body`` and the connection options, which calls ``run``."""

    @wraps(body)
    def command(
        config_file: str | None, group: str, collection: str | None = None, **options: Any
    ) -> int:
        overrides = {setting: options.pop(name) or None for name, setting in _SETTINGS.items()}
        try:
            config = load_config(config_file, overrides)
            refuse_bare_variables(config, CLIENT_SETTINGS - passed_names(overrides))
            if group in config.groups and overrides["group.key_file"]:
                raise click.UsageError("each group has its own key; pass --group or --key-file")
            if options.get("all_groups"):
                if group != DEFAULT_GROUP:
                    raise click.UsageError("pass either --group or --all-groups, not both")
                if collection is not None:
                    raise click.UsageError("pass either --collection or --all-groups, not both")
                group, *names = config.group_names
                options["others"] = [
                    _read_settings(config.for_group(name), overrides) for name in names
                ]
            if lists_others:
                options["other_groups"] = {
                    name: partial(_read_settings, config.for_group(name), overrides)
                    for name in config.group_names
                    if name != group or collection is not None
                    # With --key-file, the configured keys may be those of another cluster.
                    if not overrides["group.key_file"]
                }
            if takes_id:
                config, options["group_id"] = select_group(config, group)
            else:
                config = config.for_group(group)
            if is_node:
                addresses = _read_addresses(config, overrides)
                return asyncio.run(run(config, addresses, **options)) or Exit.OK
            settings = _read_settings(config, overrides)
            with _reaching_collection(settings, collection) if takes_id else nullcontext():
                return asyncio.run(run(config, settings, **options)) or Exit.OK
        except MosaikError as error:
            print_warning(format_error(error))
            return status_of(error)

    decorated = _COLLECTION_OPTION(command) if takes_id else command
    return connection_options(takes_id=takes_id)(decorated)


@contextmanager
def _reaching_collection(settings: Settings, collection: str | None) -> Generator[None]:
    """Make the settings connect to the group of the collection that ``--collection`` names, if it names one.

    A replicated collection is a group of its own, whose key is derived from the members' key and the
    collection's name. If the members refuse the key within the block, a hint about ``--collection`` is added
    to the error.
    """
    key = settings["key"]
    if isinstance(key, Credential):
        if collection is not None:
            raise ConfigError(
                "--collection needs the members' key file, not a credential. A credential from "
                "key.derive(name).issue() reaches that collection without the option"
            )
        yield
        return
    remedy = "For a collection, also pass its name with --collection"
    if collection is not None:
        settings["key"] = key.derive(collection)
        remedy = f"If you did, check that this node has opened a collection named {collection!r}"
    try:
        yield
    except WrongKey as error:
        raise WrongKey(f"{error}. {remedy}") from None


def connection_options(*, takes_id: bool) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Return a decorator that adds the connection options, without connecting."""
    metavar, text = ("NAME|ID", GROUP_HELP) if takes_id else ("NAME", "A configured group.")
    group_option = click.option("--group", metavar=metavar, default=DEFAULT_GROUP, help=text)

    def decorate(command: Callable[..., Any]) -> Callable[..., Any]:
        for option in (group_option, *reversed(_OPTIONS)):
            command = option(command)
        return command

    return decorate


def _read_addresses(config: Config, overrides: dict[str, Any]) -> Sequence[str]:
    network = config.network
    own = () if overrides["network.bootstrap"] else network.advertise or [network.listen]
    addresses = [each for each in (*own, *network.bootstrap) if each]
    if not addresses or not network.name:
        raise ConfigError("pass a node's file with --config, or --bootstrap and --network")
    return addresses


def _read_settings(config: Config, overrides: dict[str, Any]) -> Settings:
    network = config.network
    required = {
        "--bootstrap": network.bootstrap or network.advertise or network.listen or network.mdns,
        "--network": network.name,
        "--key-file": config.group.key_file,
    }
    if missing := [option for option, value in required.items() if not value]:
        raise ConfigError(
            f"no cluster to connect to; pass a node's file with --config, or {', '.join(missing)}"
        )
    settings = read_settings(config)
    if overrides["network.bootstrap"]:
        settings["bootstrap"] = network.bootstrap  # Not also the address of the file's own node.
    return settings
