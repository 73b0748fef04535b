"""``mosaik log rebind``: keep a log across a deliberate change of the group's parameters."""

from contextlib import closing
from pathlib import Path
from typing import cast

import click

from mosaik._system.fs import exists, is_dir
from mosaik.admin.node_store import with_credentials
from mosaik.admin.rebind import RebindResult, rebind_store, set_validators
from mosaik.cli.config import load_config, load_group, load_key, node_store
from mosaik.cli.echo import echo
from mosaik.cli.local_classes import search_working_directory
from mosaik.cli.options import (
    GROUP_ACCESS_HELP,
    GROUP_HELP,
    config_option,
    encryption_option,
    json_option,
)
from mosaik.cli.output import print_json
from mosaik.client.settings import select_group
from mosaik.discovery.node_tickets import build_validator
from mosaik.encoding.digest import SHORT_LENGTH, short
from mosaik.errors import ConfigError
from mosaik.state_machine.protocol.factory import call_named
from mosaik.storage import LogIdentity
from mosaik.tickets.validator import TicketValidator, check_validator
from mosaik.transport.identity import KEY_NAME, Identity


@click.command()
@click.argument("url", required=False)
@config_option
@click.option("--data-dir", metavar="DIR", help="Override the configured data directory.")
@click.option("--snapshots", metavar="URL", help="Override the configured snapshot store.")
@click.option("--allow-group-access", is_flag=True, help=GROUP_ACCESS_HELP)
@click.option("--group", metavar="NAME|ID", default="", help=GROUP_HELP)
@click.option(
    "--require-ticket",
    metavar="MODULE:FUNCTION",
    multiple=True,
    help="A function that returns a validator which the application requires in code. Repeat it for each.",
)
@encryption_option
@json_option
def rebind(
    url: str | None,
    config_file: str | None,
    data_dir: str | None,
    snapshots: str | None,
    allow_group_access: bool,
    group: str,
    require_ticket: tuple[str, ...],
    as_json: bool,
) -> None:
    """Keep a log across a change of the group's parameters or key.

    The group id depends on the state machine, the consensus settings and the ticket requirements. This
    command moves the log to the group id that results from the current configuration. URL defaults to the
    configured store. If it has several logs with this key and other machines, select one with --group.

    If no log has the configured key, the log with the configured machine moves to that key. To change the
    key without stopping the nodes, use `mosaik key rotate` instead.

    A validator that the application passes in code is not in the configuration. Name each such validator
    with --require-ticket, in the application's order. The command then changes only the validators, and needs
    neither the key nor the machine, so it also works for a collection.

    Stop every node, change its configuration, and run this command on it. Only then restart the nodes.
    Nodes with different group ids do not find each other.

    A snapshot keeps its contents, so a new state machine must be able to restore the old one's snapshots.
    A Machine cannot take over the log of a StateMachine, nor the reverse.
    """
    arguments = {
        "network.data_dir": data_dir,
        "snapshots.url": snapshots,
        "network.allow_group_access": allow_group_access or None,
    }
    whole = load_config(config_file, arguments)
    config, group = select_group(whole, group)
    allow_group_access = config.network.allow_group_access
    configured = node_store(config)
    url = with_credentials(url, configured) if url else configured
    if config.network.data_dir is None or url is None:
        raise ConfigError(
            "rebind needs a data directory; pass --data-dir or set [network] data_dir"
        )
    directory = Path(config.network.data_dir)
    if not exists(directory / KEY_NAME):
        # Loading the identity would create a key, for a new node that has no log.
        missing = "node key in" if is_dir(directory) else "data directory"
        raise ConfigError(
            f"there is no {missing} {directory}, so no node has run with this configuration; check "
            "[network] data_dir"
        )
    with closing(Identity.in_directory(directory, allow_group_access=allow_group_access)) as node:
        snapshots = config.snapshots.url
        if require_ticket:
            from_file = build_validator(config.group, allow_group_access=allow_group_access)
            validators = [*filter(None, [from_file]), *map(_load_validator, require_ticket)]
            result = set_validators(
                url, directory, node.peer, validators, group=group or None, snapshots=snapshots
            )
        else:
            new, machine = load_group(config)
            keys = {load_key(whole.for_group(name)).lineage for name in whole.group_names}
            identity = LogIdentity(
                group=new.group_id, peer=node.peer, key=new.key.lineage, components=new.components
            )
            result = rebind_store(
                url,
                directory,
                identity,
                machine,
                group=group or None,
                snapshots=snapshots,
                other_keys=keys - {new.key.lineage},
            )
    _print_result(result, as_json)


def _load_validator(name: str) -> TicketValidator:
    search_working_directory()
    validator = cast("TicketValidator", call_named(name, "create the validator"))
    check_validator(validator)
    return validator


def _print_result(result: RebindResult, as_json: bool) -> None:
    old_group, new_group = result.old.group, result.new.group
    if as_json:
        changed = {name: {"old": old, "new": new} for name, (old, new) in result.changes.items()}
        print_json(
            {
                "url": result.url,
                "old_group": old_group.hex(),
                "group": new_group.hex(),
                "changed": changed,
            }
        )
    elif old_group == new_group:
        echo(f"group {short(new_group)}: the log already has these parameters")
    else:
        echo(f"group {short(old_group)} is now {short(new_group)}")
        for name, (old, new) in result.changes.items():
            # The output may end up in a deployment's log, and rights follow from these hashes.
            end = SHORT_LENGTH if name == "key" or name.startswith("ticket.") else None
            echo(f"  {name}: {'not set' if old is None else old[:end]} -> {new[:end]}")
