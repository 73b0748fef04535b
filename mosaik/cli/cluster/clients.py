"""The decorators for the commands that call a state machine through a `Client`."""

from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

from mosaik.cli.cluster.connection import Body, connected_command
from mosaik.cli.config import load_machine
from mosaik.cli.lazy import frozen_imports
from mosaik.client import Client
from mosaik.client.settings import Settings
from mosaik.config import Config
from mosaik.errors import GroupMismatch
from mosaik.machines import KeyValue


def with_client(body: Body) -> Callable[..., int]:
    """Give a command the connection options, and call it with a connected `KeyValue` client."""

    async def run(_: Config, settings: Settings, **options: Any) -> int | None:
        try:
            async with Client(**settings, machine=KeyValue()) as client:
                return await body(client, **options)
        except GroupMismatch as error:
            raise GroupMismatch(
                "`mosaik kv` and `mosaik lock` need a key that belongs to exactly one KeyValue "
                "group; `mosaik status` shows the machine of this key's group, and --group selects "
                f"another. The member says: {error}"
            ) from None

    return connected_command(body, run)


def with_machine(body: Body) -> Callable[..., int]:
    """Give a command the connection options, and call it with a client and the configured machine.

    The client is connected, unless the command has got ``--dry-run``.
    """

    async def run(config: Config, settings: Settings, **options: Any) -> int | None:
        with frozen_imports():
            machine = load_machine(config)
        try:
            client = Client(**settings, machine=machine)
            async with nullcontext() if options.get("dry_run") else client:
                return await body(client, machine, **options)
        except GroupMismatch as error:
            raise GroupMismatch(
                "name the members' machine as package.module:name in the configuration file or in "
                f"MOSAIK_GROUP__MACHINE. The member says: {error}"
            ) from None

    return connected_command(body, run)
