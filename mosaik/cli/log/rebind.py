"""``mosaik log rebind``: the cure when a group's parameters were changed on purpose."""

from __future__ import annotations

import json
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import click
import msgspec

from mosaik.admin.rebind import rebind as rebind_log
from mosaik.cli.node.run import group_parts, load_config
from mosaik.cli.options import json_option
from mosaik.discovery.node_tickets import build_validator
from mosaik.errors import CodecError, ConfigError
from mosaik.groups import ConsensusConfig
from mosaik.groups.config import GroupConfig
from mosaik.machines.machine import StateMachine
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.ids import short
from mosaik.primitives.session_header import SessionOp, unwrap
from mosaik.storage import LogIdentity, StorageURL, Store
from mosaik.storage.data_dir.manifest import Manifest
from mosaik.storage.offline import open_offline
from mosaik.transport.identity import KEY_NAME, Identity

__all__ = ["rebind"]

#: So many of a log's newest entries are shown to a machine that is to take it over.
_LOOKED_AT: Final = 1000
#: Backends whose URL may leave it to the node to say which store in a database is meant.
_SERVERS: Final = ("postgresql", "mariadb")


@click.command()
@click.argument("url", required=False)
@click.option("--config", "path", type=click.Path(), help="The file of settings [./mosaik.toml].")
@click.option("--data-dir", help="The node's data directory, in place of the settings' own.")
@click.option("--allow-group-access", is_flag=True, help="Accept group-accessible key files.")
@json_option
def rebind(
    url: str | None, path: str | None, data_dir: str | None, allow_group_access: bool, as_json: bool
) -> None:
    """Carry the group's log in the closed store at URL, by default the settings' own, over to the parameters
    that the settings have now.

    Changed parameters make another group. Stop every node, change its settings, run this, and only then
    start them again: a node where it was not done does not find the others.
    """
    arguments = {
        "network.data_dir": data_dir,
        "network.allow_group_access": allow_group_access or None,
    }
    config = load_config(path, arguments)
    allow_group_access = config.network.allow_group_access
    url = url or config.storage.url
    if config.network.data_dir is None or url is None:
        raise ConfigError(
            "the settings must name [network] data_dir unless --data-dir is given, and [storage] url "
            "unless URL is given"
        )
    directory = Path(config.network.data_dir)
    if not (directory / KEY_NAME).exists():
        # A key that was made now would be that of a node which has no log.
        what = "node's key in" if directory.is_dir() else "data directory"
        raise ConfigError(
            f"there is no {what} {directory}, so no node ever ran with these settings; correct [network] "
            f"data_dir"
        )
    key, machine = group_parts(config)
    consensus = ConsensusConfig.from_mapping(config.consensus.settings())
    validator = build_validator(config.group, allow_group_access=allow_group_access)
    group = GroupConfig(key, consensus, machine.signature(), [validator] if validator else [])
    with closing(
        Identity.in_directory(directory, allow_group_access=allow_group_access)
    ) as identity:
        where = _of_node(url, identity.peer)
        wanted = LogIdentity(
            group=group.group_id,
            peer=identity.peer,
            key=key.fingerprint,
            components=group.components,
        )
        # Closed in between: a log that was opened to be read cannot be moved.
        with open_offline(where, data_dir=directory) as store:
            _require_successor(store, wanted, machine)
        with open_offline(where, data_dir=directory) as store:
            before, shown = rebind_log(store, wanted), store.describe().url
        Manifest(directory).rebind(before, wanted)
    changes = {
        part: (before.components.get(part), value)
        for part, value in wanted.components.items()
        if before.components.get(part) != value
    }
    if as_json:
        told = {"url": shown, "old_group": before.group.hex(), "group": wanted.group.hex()}
        changed = {part: {"old": old, "new": now} for part, (old, now) in changes.items()}
        click.echo(json.dumps({**told, "changed": changed}, indent=2))
        return
    if before.group == wanted.group:
        click.echo(f"group {short(wanted.group)}: its log has these parameters already")
        return
    click.echo(f"group {short(before.group)} is now {short(wanted.group)}")
    for part, (old, now) in changes.items():
        click.echo(f"  {part}: {'not set' if old is None else old} -> {now}")


def _of_node(url: str, peer: bytes) -> StorageURL:
    """The URL of this node's own store: in a database that the nodes share it has the node's name, unless
    the URL names another."""
    where = StorageURL.parse(url)
    if where.scheme.rpartition("+")[2] not in _SERVERS or where.query.get("store"):
        return where
    return msgspec.structs.replace(where, query={**where.query, "store": short(peer)})


def _require_successor(
    store: Store, wanted: LogIdentity, machine: StateMachine[Any, Any, Any]
) -> None:
    """Refuses to give a log to a machine that does not know its commands: none could be applied.

    Raises:
        ConfigError: one of the log's last commands is not the machine's.
    """
    held = next((each for each in store.logs() if each.key == wanted.key), None)
    if held is None or held.components.get("machine") == wanted.components.get("machine"):
        return
    decode = Codec[Any](machine.command_type).decode
    log = store.log(held)
    start, end = log.available()
    for entry in log.get_range(max(start + 1, end - _LOOKED_AT + 1), end):
        if entry.kind is not EntryKind.COMMAND:
            continue
        try:
            header, command = unwrap(entry.payload)
            if header is None or header.op is SessionOp.COMMAND:
                decode(command)
        except CodecError as error:
            raise ConfigError(
                f"the log cannot be carried over: entry {entry.index} is not a command that "
                f"{type(machine).__name__} knows ({error}); another group needs another key"
            ) from error
